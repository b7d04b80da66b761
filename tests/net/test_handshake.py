"""The handshake: wire format, rejection reasons, and malformed input."""

from __future__ import annotations

import tracemalloc
from dataclasses import replace
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.core.ids import Voter
from paxos.core.messages import LogEnd
from paxos.net import handshake
from paxos.net.handshake import (
    HANDSHAKE_BYTES_MAX,
    MEMBERS_MAX,
    PROTOCOL_VERSION,
    Handshake,
    HandshakeInvalid,
    HandshakeRefused,
    Hello,
    Kind,
    Rejected,
    VersionMismatch,
    Welcome,
)

CLUSTER = "0123456789abcdef" * 2
VOTERS = {1: Voter(1, 101), 2: Voter(2, 102), 3: Voter(3, 103)}
URLS = {1: "tcp://10.0.0.1:7001", 2: "tcp://10.0.0.2:7001", 3: "tcp://10.0.0.3:7001"}
HELLO = Hello(CLUSTER, Kind.REPLICA, node=3, incarnation=103, boot=7, expected=1)
CLIENT = Hello(CLUSTER, Kind.CLIENT)
WELCOME = Welcome(CLUSTER, node=1, incarnation=101, boot=9, members=URLS)


def replace_fields(sent: Hello | Welcome, fields: dict[str, Any]) -> Hello | Welcome:
    return replace(sent, **fields)


numbers = st.integers(0, 2**63 - 1)
clusters = st.text(max_size=64)
features = st.fixed_dictionaries({"feature": st.integers(1, 99), "machines": st.text(max_size=512)})
hellos = st.builds(
    replace_fields,
    st.builds(Hello, clusters, st.sampled_from(Kind), numbers, numbers, numbers, numbers),
    features,
)
welcomes = st.builds(
    replace_fields,
    st.builds(
        Welcome,
        clusters,
        numbers,
        numbers,
        numbers,
        st.dictionaries(numbers, st.text(max_size=512), max_size=5),
    ),
    features,
)
rejections = st.builds(Rejected, st.text(max_size=2_000), st.integers(0, 65_535))


def frame(version: int, kind: int, body: object) -> bytes:
    head = b"mpaxos" + version.to_bytes(2, "big") + bytes([kind])
    return head + bytes(msgpack.packb(body))


@given(st.one_of(hellos, welcomes, rejections))
def test_handshake_round_trips(sent: Handshake) -> None:
    assert handshake.decode(handshake.encode(sent)) == sent


def test_version_1_hello_is_told_to_upgrade() -> None:
    with pytest.raises(handshake.ReleaseTooOld, match=r"edge 10\.0\.0\.5 is too old.*1\.0\.0"):
        handshake.decode_hello(bytes.fromhex("6d7061786f7300010196a261620101020304"), "10.0.0.5")
    assert handshake.encode(Rejected("go \N{HOUSE BUILDING}", 1)).hex() == (
        "6d7061786f73000103676f20f09f8fa0"
    )


def test_version_2_handshake_matches_golden_bytes() -> None:
    small = Welcome("ab", 1, 2, 3, {2: "tcp://b", 1: "tcp://a"}, feature=2)
    assert handshake.encode(Hello("ab", Kind.CLIENT, 1, 2, 3, 4, feature=2)).hex() == (
        "6d7061786f7300020197a26162010102030402"
    )
    assert handshake.encode(small).hex() == (
        "6d7061786f7300020296a26162010203929201a77463703a2f2f619202a77463703a2f2f6202"
    )
    assert handshake.encode(Rejected("no")).hex() == "6d7061786f730002036e6f"
    runs = replace(small, machines="config, tasks")
    assert handshake.encode(runs) == handshake.encode(small)[:9] + bytes([0x97]) + (
        handshake.encode(small)[10:] + b"\xadconfig, tasks"
    )


@pytest.mark.parametrize(
    "sent", [HELLO, WELCOME, replace(HELLO, feature=2), replace(WELCOME, feature=2)]
)
def test_truncated_or_extended_handshake_is_invalid(sent: Handshake) -> None:
    whole = handshake.encode(sent)
    for length in range(len(whole)):
        with pytest.raises(HandshakeInvalid):
            handshake.decode(whole[:length])
    with pytest.raises(HandshakeInvalid):
        handshake.decode(whole + b"\x00")


@pytest.mark.parametrize("kind", [1, 2])
def test_unsupported_protocol_version_is_reported_regardless_of_the_body(kind: int) -> None:
    for version in (0, 1, PROTOCOL_VERSION + 1, 65_535):
        with pytest.raises(VersionMismatch) as caught:
            handshake.decode(frame(version, kind, "something new"))
        assert caught.value.remote_version == version
        assert f"version {PROTOCOL_VERSION}, the other side {version}" in str(caught.value)


def test_rejection_from_a_newer_protocol_version_can_be_decoded() -> None:
    sent = handshake.encode(Rejected("this node speaks version 9"))
    newer = sent.replace(b"\x00\x02\x03", b"\x00\x09\x03")
    assert handshake.decode(newer) == Rejected("this node speaks version 9", 9)


def test_rejection_text_is_truncated_and_invalid_utf_8_is_replaced() -> None:
    assert handshake.decode(handshake.encode(Rejected("x" * 10_000))) == Rejected("x" * 2_000)
    mended = handshake.decode(b"mpaxos\x00\x01\x03\xff\xfe")
    assert mended == Rejected("\N{REPLACEMENT CHARACTER}" * 2, 1)


@pytest.mark.parametrize(
    "sent",
    [
        b"",
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x00" * 100,
        b"x" * (HANDSHAKE_BYTES_MAX + 1),
        frame(2, 0, []),
        frame(2, 9, []),
        frame(2, 1, []),
        frame(2, 1, {}),
        frame(2, 1, None),
        frame(2, 1, ["ab", 2, 1, 1, 1, 1, 12]),
        frame(2, 1, ["ab", True, 1, 1, 1, 1, 12]),
        frame(2, 1, ["ab", 1, True, 1, 1, 1, 12]),
        frame(2, 1, ["ab", 1, -1, 1, 1, 1, 12]),
        frame(2, 1, ["ab", 1, 2**63, 1, 1, 1, 12]),
        frame(2, 1, ["ab", 1, 1.0, 1, 1, 1, 12]),
        frame(2, 1, [b"ab", 1, 1, 1, 1, 1, 12]),
        frame(2, 1, ["a" * 65, 1, 1, 1, 1, 1, 12]),
        frame(2, 2, ["ab", 1, 1, 1, 1, 12]),
        frame(2, 1, ["ab", 1, 1, 1, 1, 1]),
        frame(2, 1, ["ab", 1, 1, 1, 1, 1, "2"]),
        frame(2, 1, ["ab", 1, 1, 1, 1, 1, True]),
        frame(2, 2, ["ab", 1, 1, 1, []]),
        frame(2, 2, {}),
        frame(2, 2, ["ab", 1, 1, 1, [1], 12]),
        frame(2, 2, ["ab", 1, 1, 1, [[1]], 12]),
        frame(2, 2, ["ab", 1, 1, 1, [["u", 1]], 12]),
        frame(2, 2, ["ab", 1, 1, 1, [[1, "u" * 513]], 12]),
        frame(2, 2, ["ab", 1, 1, 1, [[1, "u"]] * (MEMBERS_MAX + 1), 12]),
    ],
)
def test_malformed_handshake_is_invalid(sent: bytes) -> None:
    with pytest.raises(HandshakeInvalid) as caught:
        handshake.decode(sent)
    assert str(caught.value)


@given(st.binary(max_size=200))
def test_arbitrary_bytes_raise_only_handshake_errors(junk: bytes) -> None:
    heads = [frame(version, kind, 0)[:-1] for version in (1, 2) for kind in (1, 2)]
    for head in (b"", b"mpaxos", *heads):
        sent = head + junk
        for read in (handshake.decode, handshake.decode_hello, handshake.decode_hello_response):
            try:
                read(sent)
            except (HandshakeInvalid, HandshakeRefused) as error:
                assert len(str(error)) < 3_000  # it need not raise


@given(st.sampled_from([HELLO, WELCOME]), st.data())
def test_corrupt_handshake_raises_only_handshake_invalid(
    sent: Handshake, data: st.DataObject
) -> None:
    damaged = bytearray(handshake.encode(sent))
    for _ in range(data.draw(st.integers(1, 3))):
        damaged[data.draw(st.integers(0, len(damaged) - 1))] = data.draw(st.integers(0, 255))
    try:
        handshake.decode(bytes(damaged))
    except HandshakeInvalid:
        pass


@pytest.mark.parametrize("head", ["dd", "df", "db", "c6", "96dd", "96df", "96db", "91" * 2_000])
def test_decoding_huge_declared_sizes_uses_bounded_memory(head: str) -> None:
    sent = b"mpaxos\x00\x01\x01" + bytes.fromhex(head) + b"\xff" * 60_000
    running = tracemalloc.is_tracing()
    tracemalloc.start()
    tracemalloc.reset_peak()
    before, _ = tracemalloc.get_traced_memory()
    try:
        with pytest.raises(HandshakeInvalid):
            handshake.decode(sent)
        assert tracemalloc.get_traced_memory()[1] - before < 1_000_000
    finally:
        if not running:
            tracemalloc.stop()


def test_encoding_too_many_members_raises_value_error() -> None:
    members = dict.fromkeys(range(1, 200), "tcp://" + "h" * 500)
    with pytest.raises(ValueError, match="too many members"):
        handshake.encode(replace(WELCOME, members=members))


def test_first_message_must_be_hello() -> None:
    assert handshake.decode_hello(handshake.encode(HELLO)) == HELLO
    for other in (WELCOME, Rejected("no")):
        with pytest.raises(HandshakeInvalid, match="must be a Hello"):
            handshake.decode_hello(handshake.encode(other))


def test_response_must_be_welcome_or_a_rejection_with_its_reason() -> None:
    assert handshake.decode_hello_response(handshake.encode(WELCOME)) == WELCOME
    with pytest.raises(HandshakeRefused, match=r"^go away$"):
        handshake.decode_hello_response(handshake.encode(Rejected("go away")))
    with pytest.raises(HandshakeInvalid, match="must be Welcome or Rejected"):
        handshake.decode_hello_response(handshake.encode(HELLO))


@pytest.mark.parametrize("hello", [HELLO, CLIENT, replace(CLIENT, cluster="")])
def test_hello_from_a_member_or_client_is_accepted(hello: Hello) -> None:
    assert handshake.hello_error(hello, WELCOME, VOTERS) is None


@pytest.mark.parametrize(
    ("hello", "says"),
    [
        (replace(HELLO, cluster="ff" * 16), [CLUSTER, "ff" * 16, "node 1"]),
        (replace(HELLO, cluster=""), [CLUSTER, "(none)"]),
        (replace(CLIENT, cluster="ff" * 16), [CLUSTER, "ff" * 16, "check the endpoint"]),
        (replace(HELLO, expected=2), ["this is node 1, not node 2", "url of node 2"]),
        (replace(HELLO, node=4), ["node 4 is not another member", "1, 2, 3"]),
        (replace(HELLO, node=1), ["node 1 is not another member"]),
        (replace(HELLO, incarnation=5), ["node 3 has incarnation 67", "not 5", "copied"]),
    ],
)
def test_hello_with_wrong_cluster_node_or_incarnation_is_rejected(
    hello: Hello, says: list[str]
) -> None:
    reason = handshake.hello_error(hello, WELCOME, VOTERS)
    assert reason is not None
    for each in says:
        assert each in reason


def test_unknown_fields_from_a_newer_release_are_ignored() -> None:
    hello = replace(HELLO, feature=7)
    fields = [CLUSTER, 0, 3, 103, 7, 1, 7]
    assert handshake.decode(frame(2, 1, fields)) == hello
    hello = replace(hello, machines="config")
    hello = replace(hello, receiver_log_end=LogEnd(500, b"place"), settings="alpha=64")
    more = ["config", [500, b"place".hex()], "alpha=64"]
    assert handshake.decode(frame(2, 1, [*fields, *more, "something new", [1, 2]])) == hello
    assert handshake.decode(handshake.encode(hello)) == hello


@pytest.mark.parametrize("feature", range(1, 15))
def test_only_operators_and_releases_that_support_level_12_are_accepted(feature: int) -> None:
    for sent, decode, who in (
        (HELLO, handshake.decode_hello, "node 3"),
        (CLIENT, handshake.decode_hello, "the client, worker, gateway or edge"),
        (WELCOME, handshake.decode_hello_response, "node 1"),
    ):
        message = replace(sent, feature=feature)
        if feature >= 12 or (sent is CLIENT and feature == 2):
            assert decode(handshake.encode(message)) == message
        else:
            with pytest.raises(handshake.ReleaseTooOld, match=f"^{who} is too old.* {feature},"):
                decode(handshake.encode(message))


@pytest.mark.parametrize(("understands", "refused"), [(12, True), (13, False), (14, False)])
def test_member_below_the_cluster_feature_level_is_rejected(
    understands: int, refused: bool
) -> None:
    hello = replace(HELLO, feature=understands)
    welcome = replace(WELCOME, feature=understands)
    for reason, node in (
        (handshake.hello_error(hello, WELCOME, VOTERS, feature=13), 3),
        (handshake.welcome_error(welcome, HELLO, VOTERS[1], feature=13), 1),
    ):
        assert (reason is not None) == refused
        if reason is not None:
            assert f"node {node} supports feature level 12" in reason
            assert "the cluster requires level 13: upgrade it" in reason
    assert handshake.hello_error(CLIENT, WELCOME, VOTERS, feature=13) is None


@pytest.mark.parametrize(
    ("theirs", "mine", "refused"),
    [
        ("config", "config, tasks", True),
        ("config, tasks", "config", True),
        ("config", "config", False),
        ("", "config", False),  # its log has a roster, or it is a witness
        ("config", "", False),
    ],
)
def test_member_with_different_state_machines_is_rejected(
    theirs: str, mine: str, refused: bool
) -> None:
    hello, welcome = replace(HELLO, machines=theirs), replace(WELCOME, machines=theirs)
    for reason, them, me in (
        (handshake.hello_error(hello, replace(WELCOME, machines=mine), VOTERS), 3, 1),
        (handshake.welcome_error(welcome, replace(HELLO, machines=mine), VOTERS[1]), 1, 3),
    ):
        assert (reason is not None) == refused
        if reason is not None:
            says = f"node {them} runs the state machines {theirs}, and node {me} runs {mine}:"
            assert reason.startswith(says)
            assert "[machines] must be the same" in reason
    assert handshake.hello_error(CLIENT, replace(WELCOME, machines=mine), VOTERS) is None


def test_state_machine_names_are_sorted_and_truncated() -> None:
    assert handshake.format_machine_names(["tasks", "config"]) == "config, tasks"
    assert (
        len(handshake.format_machine_names(["x" * 600, "y"])) == handshake.MACHINE_NAMES_CHARS_MAX
    )


def test_welcome_from_the_expected_node_is_accepted() -> None:
    assert handshake.welcome_error(WELCOME, HELLO, VOTERS[1]) is None


@pytest.mark.parametrize(
    ("welcome", "says"),
    [
        (replace(WELCOME, cluster="ff" * 16), ["cluster " + "ff" * 16, CLUSTER, "url of node 1"]),
        (replace(WELCOME, node=2), ["reached node 2, not node 1", "url of node 1"]),
        (replace(WELCOME, incarnation=5), ["node 1 has incarnation 65", "not 5"]),
    ],
)
def test_welcome_from_an_unexpected_node_is_rejected_with_details(
    welcome: Welcome, says: list[str]
) -> None:
    reason = handshake.welcome_error(welcome, HELLO, VOTERS[1])
    assert reason is not None
    for each in says:
        assert each in reason


def test_hello_for_a_predecessor_is_refused_as_a_possible_replacement() -> None:
    reason = handshake.hello_error(replace(HELLO, expected=2), replace(WELCOME, node=4), VOTERS)
    assert "this is node 4, not node 2: that is normal while it replaces node 2" in str(reason)
