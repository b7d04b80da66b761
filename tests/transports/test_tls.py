"""TLS authentication failures: both sides get the reason, and other connections keep working.

The tests cover TLS over TCP and secure WebSocket.
"""

from __future__ import annotations

import socket
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

import transports
from paxos.net.handshake import (
    HandshakeRefused,
    Hello,
    Kind,
    Welcome,
    decode_hello_response,
    encode,
)
from paxos.net.peer_identity import Role
from paxos.net.poller import Poller
from paxos.security import credentials as credentials_module
from paxos.security.credentials import Credentials
from paxos.transport import Authenticated, TransportError
from tests.security.certificates import CLUSTER, Certificates
from tests.transports.tls_harness import (
    NoCertificate,
    RecordedRejections,
    endpoint_pair,
    in_trio,
    refused,
    still_serves,
)
from tests.waiting import HANG_GUARD_S
from transports import rejection_log
from transports.framing import encode_frames
from transports.tls import accept_queue
from transports.tls import stream as tls_stream

PLAIN = {"tls": "tcp", "wss": "ws"}


@pytest.fixture
def certificates(tmp_path: Path) -> Certificates:
    return Certificates(tmp_path)


@pytest.fixture(params=["tls", "wss"])
def scheme(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(autouse=True)
def log(monkeypatch: pytest.MonkeyPatch) -> RecordedRejections:
    log = RecordedRejections()
    monkeypatch.setattr(rejection_log, "_rate_limiter", log)
    return log


def test_mutual_tls_identifies_both_sides(scheme: str, certificates: Certificates) -> None:
    node, client = certificates.credentials(), certificates.credentials(Role.CLIENT, "alice")

    async def test() -> None:
        async with endpoint_pair(scheme, node) as (far, near):
            here = await near.dial(scheme, client, far.url)
            there = await far.next()
            assert isinstance(here, Authenticated) and isinstance(there, Authenticated)
            assert (str(here.who), str(there.who)) == ("node 1", "client alice")
            here.close()
            there.close()

    in_trio(test)


@pytest.mark.parametrize(
    ("fault", "at_the_port", "at_the_dialler"),
    [
        (
            "none",
            "peer presented no certificate",
            "peer requires a certificate, but none was presented",
        ),
        ("ended", "peer certificate has expired", "it has expired"),
        (
            "foreign",
            "peer certificate is signed by an untrusted CA",
            "a CA that the peer does not trust",
        ),
    ],
)
def test_invalid_client_certificate_is_rejected_with_a_reason_on_both_sides(
    scheme: str,
    certificates: Certificates,
    tmp_path: Path,
    fault: str,
    at_the_port: str,
    at_the_dialler: str,
    log: RecordedRejections,
) -> None:
    sound = certificates.credentials()
    shown: Any = NoCertificate(sound)
    if fault != "none":
        maker = certificates if fault == "ended" else Certificates(tmp_path)
        path = maker.issue(Role.CLIENT, "alice", days=-1 if fault == "ended" else 30)
        shown = NoCertificate(sound)
        context = shown.context(listening=False)
        context.load_cert_chain(path)
        shown.context = lambda **_: context

    async def test() -> None:
        async with endpoint_pair(scheme, sound) as (far, near):
            assert at_the_dialler in await refused(near, scheme, shown, far.url)
            assert await log.heard(at_the_port)
            await still_serves(far, near, scheme, sound)

    in_trio(test)


def test_server_presenting_a_client_certificate_is_rejected(
    scheme: str, certificates: Certificates, log: RecordedRejections
) -> None:
    client = certificates.credentials(Role.CLIENT, "mallory")

    async def test() -> None:
        async with endpoint_pair(scheme, client) as (far, near):
            told = await refused(near, scheme, certificates.credentials(), far.url)
            assert "peer certificate has a key usage that does not allow this purpose" in told
            assert await log.heard("does not allow this purpose")

    in_trio(test)


def test_plaintext_client_on_a_tls_port_fails_with_a_reason_on_both_sides(
    scheme: str, certificates: Certificates, log: RecordedRejections
) -> None:
    sound = certificates.credentials()

    async def test() -> None:
        async with endpoint_pair(scheme, sound) as (far, near):
            plain = PLAIN[scheme]
            url = far.url.replace(scheme, plain, 1)
            if scheme == "tls":
                here = await near.dial(plain, None, url)
                here.send_nowait([b"hello"])
                with pytest.raises(HandshakeRefused, match="this port requires TLS"):
                    decode_hello_response((await near.frames(here))[0])
                here.close()
            else:
                told = await refused(near, plain, None, url)
                assert "the server may require TLS; set PAXOS_SECRET, or try wss://" in told
            assert await log.heard("plaintext connection to a TLS-only port")
            await still_serves(far, near, scheme, sound)

    in_trio(test)


def test_port_in_migration_mode_accepts_tls_and_plaintext(
    scheme: str, certificates: Certificates
) -> None:
    files = certificates.files(certificates.issue(Role.NODE, "1"))
    both = Credentials(replace(files, plain=True))

    async def test() -> None:
        async with endpoint_pair(scheme, both) as (far, near):
            for way in (scheme, PLAIN[scheme]):
                here = await near.dial(way, both, far.url.replace(scheme, way, 1))
                here.send_nowait([b"over", way.encode()])
                there = await far.next()
                assert await far.frames(there, 2) == [b"over", way.encode()]
                assert isinstance(there, Authenticated) is (way == scheme)
                here.close()
                there.close()

    in_trio(test)


def test_tls_client_on_a_plaintext_port_fails_with_a_reason_on_both_sides(
    scheme: str, certificates: Certificates, log: RecordedRejections
) -> None:
    sound, plain = certificates.credentials(), PLAIN[scheme]

    async def test() -> None:
        async with endpoint_pair(plain, None) as (far, near):
            url = far.url.replace(plain, scheme, 1)
            assert "TLS" in await refused(near, scheme, sound, url)
            assert await log.heard("TLS connection to a plaintext port")

    in_trio(test)


def test_incomplete_tls_handshake_times_out(
    scheme: str,
    certificates: Certificates,
    monkeypatch: pytest.MonkeyPatch,
    log: RecordedRejections,
) -> None:
    monkeypatch.setattr(accept_queue, "HANDSHAKE_TIMEOUT_S", 0.2)
    sound = certificates.credentials()

    async def test() -> None:
        async with endpoint_pair(scheme, sound) as (far, near):
            where = ("127.0.0.1", int(far.url.rpartition(":")[2]))
            with socket.create_connection(where) as silent, socket.create_connection(where) as half:
                half.sendall(b"\x16\x03\x01\x02\x00\x01")
                assert await log.heard("no TLS handshake within")
                for each in (silent, half):
                    each.settimeout(HANG_GUARD_S)
                    assert await trio.to_thread.run_sync(each.recv, 100) == b""
            monkeypatch.undo()  # a valid handshake may take longer on a busy machine
            await still_serves(far, near, scheme, sound)

    in_trio(test)


def test_pending_handshake_limit_evicts_the_oldest(
    certificates: Certificates, monkeypatch: pytest.MonkeyPatch, log: RecordedRejections
) -> None:
    monkeypatch.setattr(accept_queue, "PENDING_HANDSHAKES_MAX", 3)
    sound = certificates.credentials()

    async def test() -> None:
        async with endpoint_pair("tls", sound) as (far, near):
            where = ("127.0.0.1", int(far.url.rpartition(":")[2]))
            silent = [socket.create_connection(where) for _ in range(3)]
            here = await near.dial("tls", sound, far.url)
            assert await log.heard("too many pending handshakes")
            there = await far.next()
            assert isinstance(there, Authenticated)
            for each in (*silent, here, there):
                each.close()

    in_trio(test)


def test_corrupt_tls_record_closes_only_that_connection(certificates: Certificates) -> None:
    sound = certificates.credentials()

    async def test() -> None:
        async with endpoint_pair("tls", sound) as (far, near):
            here: Any = await near.dial("tls", sound, far.url)
            there = await far.next()
            here.send_nowait([b"before"])
            here._sock.send(b"\x17\x03\x03\x00\x20" + bytes(32))
            assert await far.frames(there) == [b"before"]
            assert "TLS error" in str(await far.end(there))
            here.close()
            await still_serves(far, near, "tls", sound)

    in_trio(test)


def test_frames_survive_fragmented_tls_records(certificates: Certificates) -> None:
    """TLS records can be split anywhere in transit; a partial one is buffered."""
    sound = certificates.credentials()
    frames = [bytes([number]) * size for number, size in enumerate((0, 1, 5_000, 20_000, 70_000))]

    async def test() -> None:
        async with endpoint_pair("tls", sound) as (far, near):
            here: Any = await near.dial("tls", sound, far.url)
            there = await far.next()
            sealed = here._session.encrypt(encode_frames(frames))
            for start in range(0, len(sealed), 3_001):
                here._sock.send(sealed[start : start + 3_001])
                await trio.lowlevel.checkpoint()
            assert await far.frames(there, len(frames)) == frames
            here.close()
            there.close()

    in_trio(test)


def test_tls_url_without_credentials_explains_how_to_configure_them(scheme: str) -> None:
    async def listen() -> None:
        url = f"{scheme}://127.0.0.1:0"
        with Poller() as bell:
            async with transports.transport_for(url).listen(url, bell, lambda _: None):
                pass

    with pytest.raises(
        TransportError, match=r"use a cluster.toml that sets a certificate in \[tls\]"
    ):
        in_trio(listen)


NODE_2 = Hello(CLUSTER, Kind.REPLICA, node=2, incarnation=102, boot=7, expected=1)
NODE_1 = Welcome(CLUSTER, 1, 101, 8)


@pytest.mark.parametrize(
    ("role", "name", "said", "refused"),
    [
        (Role.NODE, "2", NODE_2, False),
        (Role.NODE, "3", NODE_2, True),
        (Role.CLIENT, "alice", NODE_2, True),
        (Role.ADMINISTRATOR, "anna", NODE_2, True),
        (Role.PROXY, "outside", NODE_2, True),
        (Role.PROXY, "outside", Hello(CLUSTER, Kind.CLIENT), False),
        (Role.CLIENT, "alice", Hello(CLUSTER, Kind.CLIENT), False),
        (Role.NODE, "2", Hello(CLUSTER, Kind.CLIENT), False),
    ],
)
def test_only_a_nodes_own_certificate_can_claim_its_id(
    scheme: str,
    certificates: Certificates,
    log: RecordedRejections,
    role: Role,
    name: str,
    said: Hello,
    refused: bool,
) -> None:
    async def test() -> None:
        async with endpoint_pair(scheme, certificates.credentials()) as (far, near):
            here = await near.dial(scheme, certificates.credentials(role, name), far.url)
            there = await far.next()
            here.send_nowait([encode(said)])
            if refused:
                why = f"the certificate of {role.value} {name} is not valid for node 2"
                with pytest.raises(HandshakeRefused, match=why):
                    decode_hello_response((await near.frames(here))[0])
                assert why in str(await far.end(there))
                assert await log.heard(why)
            else:
                assert await far.frames(there) == [encode(said)]
            here.close()
            there.close()

    in_trio(test)


def test_server_claiming_another_nodes_id_is_rejected(
    scheme: str, certificates: Certificates
) -> None:
    async def test() -> None:
        async with endpoint_pair(scheme, certificates.credentials(Role.NODE, "3")) as (far, near):
            here = await near.dial(scheme, certificates.credentials(), far.url)
            there = await far.next()
            there.send_nowait([encode(NODE_1)])
            told = str(await near.end(here))
            assert "the certificate of node 3 is not valid for node 1" in told
            there.close()

    in_trio(test)


def test_proxy_certificate_is_accepted_by_clients_but_not_by_nodes(
    scheme: str, certificates: Certificates
) -> None:
    alice = certificates.credentials(Role.CLIENT, "alice")

    async def test() -> None:
        async with endpoint_pair(scheme, certificates.credentials(Role.PROXY, "outside")) as (
            far,
            near,
        ):
            here = await near.dial(scheme, alice, far.url)
            there = await far.next()
            there.send_nowait([encode(NODE_1)])
            assert await near.frames(here) == [encode(NODE_1)]
            with pytest.raises(
                TransportError, match="authenticated as proxy outside, not as a node"
            ):
                await near.dial(scheme, certificates.credentials(Role.NODE, "2"), far.url)
            here.close()
            there.close()

    in_trio(test)


def test_open_connection_is_closed_once_its_certificate_is_revoked(
    scheme: str, certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(credentials_module, "RELOAD_INTERVAL_S", 0)
    monkeypatch.setattr(tls_stream, "CERT_CHECK_INTERVAL_S", 0.01)
    node = certificates.credentials()
    alice, bob = (certificates.credentials(Role.CLIENT, name) for name in ("alice", "bob"))

    async def test() -> None:
        async with endpoint_pair(scheme, node) as (far, near):
            pairs = [
                (await near.dial(scheme, who, far.url), await far.next()) for who in (alice, bob)
            ]
            pairs[0][0].send_nowait([b"accepted"])
            assert await far.frames(pairs[0][1]) == [b"accepted"]
            pairs[1][0].send_nowait([b"accepted"])
            assert await far.frames(pairs[1][1]) == [b"accepted"]
            certificates.revoked.write_text(alice._tls_contexts.value.certificate["serialNumber"])
            told = str(await far.end(pairs[0][1]))
            assert "client alice" in told or "revoked" in told
            await near.end(pairs[0][0])
            pairs[1][0].send_nowait([b"still here"])
            assert await far.frames(pairs[1][1]) == [b"still here"]
            for channel in (*pairs[0], *pairs[1]):
                channel.close()

    in_trio(test)


def test_address_with_many_failed_handshakes_is_temporarily_blocked(
    scheme: str,
    certificates: Certificates,
    monkeypatch: pytest.MonkeyPatch,
    log: RecordedRejections,
) -> None:
    monkeypatch.setattr(accept_queue, "HANDSHAKE_FAILURES_MAX", 3)
    monkeypatch.setattr(accept_queue, "FAILURE_DECAY_PER_S", 0.0)
    sound = certificates.credentials()

    async def test() -> None:
        async with endpoint_pair(scheme, sound) as (far, near):
            where = ("127.0.0.1", int(far.url.rpartition(":")[2]))
            for _ in range(3):
                stream = await trio.open_tcp_stream(*where)
                async with stream:
                    await stream.send_all(b"\x16nonsense")
                    while await stream.receive_some():
                        pass
            await refused(near, scheme, sound, far.url)
            assert await log.heard("too many failed handshakes from this address")
            if sys.platform == "linux":  # which has all of 127.*
                other = socket.create_connection(where, source_address=("127.0.0.2", 0))
                with other:
                    other.sendall(b"GET / HTTP/1.1\r\n\r\n")  # gets the "requires TLS" response
                    assert await trio.to_thread.run_sync(other.recv, 100)
            monkeypatch.setattr(accept_queue, "FAILURE_DECAY_PER_S", 1e9)
            await still_serves(far, near, scheme, sound)

    in_trio(test)


def test_pending_handshakes_count_toward_the_failure_limit_after_a_failure(
    scheme: str,
    certificates: Certificates,
    monkeypatch: pytest.MonkeyPatch,
    log: RecordedRejections,
) -> None:
    monkeypatch.setattr(accept_queue, "HANDSHAKE_FAILURES_MAX", 3)
    monkeypatch.setattr(accept_queue, "FAILURE_DECAY_PER_S", 0.0)
    monkeypatch.setattr(accept_queue, "HANDSHAKE_TIMEOUT_S", 600.0)
    sound = certificates.credentials()

    async def test() -> None:
        async with endpoint_pair(scheme, sound) as (far, near):
            where = ("127.0.0.1", int(far.url.rpartition(":")[2]))
            with socket.create_connection(where) as failing:
                failing.sendall(b"nonsense")  # it arrives before the connection is accepted
                assert await log.heard("unrecognized protocol")
            with socket.create_connection(where), socket.create_connection(where):
                await refused(near, scheme, sound, far.url)
                assert await log.heard("too many failed handshakes from this address")

    in_trio(test)


@pytest.mark.parametrize(("seconds", "room"), [(1, 2), (50, 100), (55, 200), (95, 1000)])
def test_handshake_failure_count_decays_slowly_at_first(seconds, room, monkeypatch) -> None:
    monkeypatch.setattr(trio, "current_time", lambda: 0.0)
    failures = accept_queue._FailureCounter()
    for _ in range(accept_queue.HANDSHAKE_FAILURES_MAX):
        failures.record("crowd")
    monkeypatch.setattr(trio, "current_time", lambda: seconds)
    assert not failures.is_over_limit("crowd", room - 1)
    assert failures.is_over_limit("crowd", room)


def test_client_sends_the_host_name_as_sni(scheme: str, certificates: Certificates) -> None:
    node, requested = certificates.credentials(), []
    node.context(listening=True).sni_callback = lambda _tls, name, _context: requested.append(name)

    async def test() -> None:
        async with endpoint_pair(scheme, node) as (far, near):
            for url in (far.url.replace("127.0.0.1", "localhost"), far.url):
                for channel in (await near.dial(scheme, node, url), await far.next()):
                    channel.close()

    in_trio(test)
    assert requested == ["localhost", None]
