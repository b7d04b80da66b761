"""Exit statuses and output of failed requests."""

from __future__ import annotations

import contextlib
import json
import socket
from collections.abc import Iterator

import pytest
import trio
from click.testing import Result

import transports
from paxos import codec
from paxos.cli.connect import translate_request_errors
from paxos.cli.exits import CommandError, Exit
from paxos.cli.options import Target
from paxos.cli.outcomes import report_write_errors
from paxos.core.errors import ConfigurationInvalid
from paxos.core.messages import OpenSession, Read, ReadAnswer, SessionOpened, Status
from paxos.core.state_machine import CommandFailed
from paxos.errors import (
    NoReplicaReachable,
    OutcomeUnknown,
    RequestFailed,
    RequestRefused,
)
from paxos.net import handshake
from paxos.net.handshake import Welcome
from paxos.net.poller import Poller
from paxos.transport import Channel, ChannelClosed, TransportError
from statemachines.edge_config.client import AnswerInvalid, RequestInvalid
from statemachines.edge_config.machine import EdgeConfig
from tests.cli.replicas import json_lines, paxos


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (RequestFailed("no", 3), Exit.REFUSED),
        (CommandFailed("no"), Exit.REFUSED),
        (RequestRefused("overloaded"), Exit.REFUSED),
        (RequestInvalid("bad key"), Exit.USAGE),
        (ConfigurationInvalid("bad file"), Exit.USAGE),
        (TransportError("bad URL"), Exit.USAGE),
        (AnswerInvalid("another machine"), Exit.USAGE),
        (OutcomeUnknown("lost"), Exit.UNKNOWN),
        (NoReplicaReachable("refused"), Exit.UNREACHABLE),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, Exception) else "",
)
def test_each_error_type_maps_to_its_exit_status_and_message(
    error: Exception, status: Exit
) -> None:
    with pytest.raises(CommandError) as raised, translate_request_errors():
        raise error
    assert raised.value.exit_code == status
    assert str(error) in raised.value.message


def test_unexpected_error_propagates() -> None:
    with pytest.raises(ZeroDivisionError), translate_request_errors():
        raise ZeroDivisionError


@pytest.fixture
def nobody() -> Iterator[str]:
    """A URL on which nothing listens, for as long as the test runs."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield f"tcp://127.0.0.1:{held.getsockname()[1]}"


@pytest.mark.parametrize(
    "arguments",
    [
        ["status"],
        ["config", "put", "k", "v"],
        ["config", "get", "k"],
        ["config", "list"],
        ["config", "watch"],
        ["bench", "--duration", "1"],
    ],
    ids=" ".join,
)
def test_client_command_without_any_replica_exits_4(nobody: str, arguments: list[str]) -> None:
    ended = paxos(*arguments, "--endpoints", nobody, "--timeout", "0.3")
    assert ended.exit_code == 4, ended.output
    assert nobody in ended.stderr
    assert "Traceback" not in ended.output


def test_write_to_an_unreachable_cluster_reports_the_outcome_as_json(nobody: str) -> None:
    ended = paxos("config", "put", "k", "v", "--endpoints", nobody, "--timeout", "0.3", "--json")
    assert ended.exit_code == 4
    (told,) = json_lines(ended)
    assert told["outcome"] == "unreachable"
    assert (told["revision"], told["slot"]) == (None, None)


def against_a_silent_replica(
    *arguments: str, stdin: bytes = b"", store: EdgeConfig | None = None
) -> Result:
    """Run a command against a replica that accepts requests but never responds.

    If ``store`` is given, the replica answers queries from it.
    """
    ended: list[Result] = []

    async def both() -> None:
        async with trio.open_nursery() as nursery:
            url = await nursery.start(serve_silently, store)
            options = (
                "--endpoints",
                url,
                "--timeout",
                "2",
            )  # enough to connect on a busy machine
            ended.append(
                await trio.to_thread.run_sync(lambda: paxos(*arguments, *options, stdin=stdin))
            )
            nursery.cancel_scope.cancel()

    trio.run(both)
    return ended[0]


async def serve_silently(store: EdgeConfig | None, task_status: trio.TaskStatus[str]) -> None:
    url = "tcp://127.0.0.1:0"
    with Poller() as doorbell, contextlib.ExitStack() as channels:
        transport = transports.transport_for(url)
        accepted: list[Channel] = []

        def accept(channel: Channel) -> None:
            accepted.append(channel)
            channels.callback(channel.close)

        async with transport.listen(url, doorbell, accept) as listening:
            task_status.started(listening)
            greeted: set[int] = set()
            while True:
                await doorbell.wait(trio.current_time() + 0.02)
                for channel in accepted:
                    with contextlib.suppress(ChannelClosed):
                        answer_no_command(channel, greeted, store)


def answer_no_command(channel: Channel, greeted: set[int], store: EdgeConfig | None) -> None:
    for frame in channel.receive_nowait():
        if id(channel) not in greeted:
            greeted.add(id(channel))
            channel.send_nowait([handshake.encode(Welcome("c" * 32, 1, 1, 1))])
            continue
        message = codec.decode_client(frame)
        if isinstance(message, OpenSession):
            channel.send_nowait([codec.encode(SessionOpened(message.nonce, 1))])
        elif isinstance(message, Read) and store is not None:
            try:
                status, data = Status.DONE, store.query(message.query)
            except CommandFailed as failure:
                status, data = Status.FAILED, str(failure).encode()
            channel.send_nowait([codec.encode(ReadAnswer(message.number, status, 1, data))])


@pytest.mark.slow
def test_unanswered_put_exits_3_with_unknown_outcome() -> None:
    ended = against_a_silent_replica("config", "put", "k", "v", "--json", store=EdgeConfig())
    assert ended.exit_code == 3, ended.output
    (told,) = json_lines(ended)
    assert told["outcome"] == "unknown"
    assert "before you retry" in " ".join(ended.stderr.split())


@pytest.mark.slow
def test_unanswered_get_exits_1_because_a_read_has_no_effect() -> None:
    ended = against_a_silent_replica("config", "get", "k")
    assert ended.exit_code == 1, ended.output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "stdin"),
    [
        (["delete", "k"], b""),
        (["import", "-"], b'{"k": 1}'),
        (["compact", "1"], b""),
        (["txn", "-"], b'{"then": [{"delete": "k"}]}'),
    ],
    ids=lambda value: value[0] if isinstance(value, list) else "",
)
def test_every_kind_of_unanswered_write_has_unknown_outcome(
    change: list[str], stdin: bytes
) -> None:
    ended = against_a_silent_replica("config", *change, "--json", stdin=stdin, store=EdgeConfig())
    assert ended.exit_code == 3, ended.output
    assert json_lines(ended)[0]["outcome"] == "unknown"


def test_write_timeout_prints_the_request_id_and_the_explain_command(
    capsys: pytest.CaptureFixture[str],
) -> None:
    target = Target((), 1.0, json=True, cluster=None, urls={}, file=None)
    error = OutcomeUnknown("request 17.42: it was sent", "17.42")
    with (
        pytest.raises(CommandError) as raised,
        report_write_errors(target),
        translate_request_errors(),
    ):
        raise error
    assert "`paxos explain 17.42`" in raised.value.hint
    assert json.loads(capsys.readouterr().out)["request"] == "17.42"
