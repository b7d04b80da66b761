"""Wire and record format compatibility with release 0.2.0.

A process of that release decodes what this tree encodes, and encodes it again. At its feature
levels the bytes are identical. It rejects the additions of level 3 without crashing.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace

import pytest
from hypothesis import assume, given, settings

from paxos import codec
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import Record
from paxos.core.consensus.value import NOOP, Value
from paxos.core.messages import (
    NO_LOG_END,
    Accept,
    Archived,
    BarrierAnswer,
    BarrierRequest,
    Busy,
    Decided,
    FindRequest,
    FreshAnswer,
    FreshRead,
    GaveResults,
    Heartbeat,
    HeartbeatAnswer,
    Message,
    Purged,
    Rehearsed,
    SubscribeResults,
    SubscribeVotes,
    Supports,
    TakeTemporarySnapshot,
)
from tests.codec import examples
from tests.golden import release

pytestmark = [pytest.mark.slow, pytest.mark.gate]

ECHO = """
import sys
from paxos import codec

decoders = {
    "message": (codec.decode, codec.encode),
    "record": (codec.decode_record, codec.encode_record),
}
for line in sys.stdin:
    kind, payload = line.split()
    decode, encode = decoders[kind]
    try:
        print(encode(decode(bytes.fromhex(payload))).hex(), flush=True)
    except codec.ProtocolError as error:
        print("refused:", error, flush=True)
"""

LATER = (
    BarrierRequest,
    BarrierAnswer,
    FreshRead,
    FreshAnswer,
    FindRequest,
    GaveResults,
    Supports,
    Rehearsed,
    SubscribeResults,
    SubscribeVotes,
    Archived,
    Busy,
    Purged,
    TakeTemporarySnapshot,
)
"""Messages of later feature levels. They are never sent at a lower level, or to an older peer."""

Echo = subprocess.Popen[str]


@pytest.fixture(scope="module")
def echo(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Echo]:
    unpacked = release.V0_2.unpack(tmp_path_factory.mktemp("echo"))
    with subprocess.Popen(
        [sys.executable, "-c", ECHO],
        env=release.environment(unpacked),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        yield process
        assert process.stdin is not None
        process.stdin.close()
        assert process.wait(timeout=release.RUN_TIMEOUT_S) == 0


def ask(process: Echo, kind: str, payload: bytes) -> str:
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(f"{kind} {payload.hex()}\n")
    process.stdin.flush()
    return process.stdout.readline().strip()


def _plain(value: Value) -> Value:
    return replace(value, calendar=None)


def _message_before(message: Message) -> Message:
    """Return the message as the release would have made it."""
    match message:
        case Heartbeat():
            return replace(message, log_end=NO_LOG_END)
        case HeartbeatAnswer():
            return replace(message, missing_slot=0, fsync_ms=0)
        case Accept():
            return replace(message, value=_plain(message.value))
        case Decided():
            return replace(message, values=tuple(map(_plain, message.values)))
        case _:
            return message


@pytest.mark.gate
@pytest.mark.slow
@settings(deadline=None)
@given(message=examples.messages.filter(lambda each: type(each) not in LATER).map(_message_before))
def test_message_without_newer_features_round_trips_through_release_0_2(
    echo: Echo, message: Message
) -> None:
    payload = codec.encode(message)
    assert ask(echo, "message", payload) == payload.hex()


@pytest.mark.gate
@pytest.mark.slow
@settings(deadline=None)
@given(record=examples.records_2)
def test_record_without_newer_features_round_trips_through_release_0_2(
    echo: Echo, record: Record
) -> None:
    change = getattr(record, "value", NOOP).change
    assume(change is None or change.configuration.feature < 10)  # that is in a newer format
    payload = codec.encode_record(record)
    assert ask(echo, "record", payload) == payload.hex()


@pytest.mark.parametrize(
    "message", [*examples.MESSAGES_3, Accept(Ballot(7, 2), 42, examples.DATED, 41)], ids=repr
)
def test_message_of_a_newer_feature_level_is_rejected_by_release_0_2(
    echo: Echo, message: Message
) -> None:
    assert ask(echo, "message", codec.encode(message)).startswith("refused: not a message")


@pytest.mark.parametrize(
    "record", [*examples.RECORDS_3, *examples.RECORDS_DATED, *examples.RECORDS_10], ids=repr
)
def test_record_of_a_newer_feature_level_is_rejected_by_release_0_2(
    echo: Echo, record: Record
) -> None:
    answer = ask(echo, "record", codec.encode_record(record))
    tag = codec.encode_record(record)[0]
    assert answer.startswith(f"refused: not a record: it begins with {tag:02x}")
