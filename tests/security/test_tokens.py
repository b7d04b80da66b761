"""Token authentication on real connections: sent only to nodes, and valid until revoked."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest
import trio

from paxos.client.reachability import is_permanent_error
from paxos.core.errors import InvariantBroken
from paxos.formation import probes
from paxos.formation.messages import Probe, ProbeResponse
from paxos.net.handshake import HandshakeRefused, Hello, Kind, decode_hello_response, encode
from paxos.net.peer_identity import Role
from paxos.security.credentials import Credentials, expiry_warning, format_date
from paxos.security.token_credentials import TokenCredentials
from paxos.security.tokens import hash_token, new_token, parse_token_hash, token_frame
from paxos.testing.processes import free_base_port
from paxos.transport import Authenticated, TransportError
from tests.security.certificates import CLUSTER, Certificates
from tests.transports.tls_harness import (
    NoCertificate,
    RecordedRejections,
    endpoint_pair,
    in_trio,
    refused,
    still_serves,
    transport,
)
from transports import rejection_log

HELLO = encode(Hello(CLUSTER, Kind.CLIENT))
TOKEN = new_token()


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


def node_with_token(certificates: Certificates) -> Credentials:
    """Return the credentials of a node that accepts a token for the client ci."""
    node = certificates.credentials()
    node.tokens = {hash_token(TOKEN): "ci"}
    return node


def bearer(certificates: Certificates, token: str = TOKEN) -> TokenCredentials:
    return TokenCredentials(certificates.files(Path("no certificate")), token)


def test_tokens_are_random_and_token_frames_resolve_to_their_hash() -> None:
    assert new_token() != TOKEN
    assert parse_token_hash(token_frame(TOKEN)) == hash_token(TOKEN)
    assert TOKEN not in hash_token(TOKEN)
    assert parse_token_hash(HELLO) == ""


def test_token_authenticates_its_client_until_revoked(
    scheme: str, certificates: Certificates
) -> None:
    node = node_with_token(certificates)

    async def test() -> None:
        async with endpoint_pair(scheme, node) as (far, near):
            here = await near.dial(scheme, bearer(certificates), far.url)
            there = await far.next()
            here.send_nowait([HELLO, b"a"])
            assert await far.frames(there, 2) == [HELLO, b"a"], "the token is for nobody else"
            assert isinstance(there, Authenticated)
            assert there.who.role is Role.CLIENT
            assert there.who.proved_name == f"ci\t{hash_token(TOKEN)}"
            node.tokens = {}
            node.end_revoked()
            assert "it was revoked or never issued" in str(await far.end(there))
            await near.end(here)

    in_trio(test)


@pytest.mark.parametrize("is_valid", [True, False])
def test_revocation_check_leaves_a_new_connection_to_the_check_of_its_first_frame(
    scheme: str, certificates: Certificates, log: RecordedRejections, is_valid: bool
) -> None:
    eve = certificates.issue(Role.CLIENT, "eve")
    revoked = Credentials(certificates.files(eve))
    certificates.revoked.write_text(eve.stem + "\n")
    node = node_with_token(certificates)

    async def test() -> None:
        async with endpoint_pair(scheme, node) as (far, near):
            here = await near.dial(scheme, bearer(certificates) if is_valid else revoked, far.url)
            there = await far.next()
            node.tokens = {**node.tokens, hash_token(new_token()): "another"}
            node.end_revoked()
            here.send_nowait([HELLO])
            if is_valid:
                assert await far.frames(there, 1) == [HELLO]
            else:
                assert "its certificate was revoked" in str(await far.end(there))
                assert b"its certificate was revoked" in (await near.frames(here, 1))[0]
            here.close()
            there.close()

    in_trio(test)


def test_invalid_token_is_rejected_and_other_clients_still_connect(
    scheme: str, certificates: Certificates, log: RecordedRejections
) -> None:
    node = node_with_token(certificates)

    async def test() -> None:
        async with endpoint_pair(scheme, node) as (far, near):
            here = await near.dial(scheme, bearer(certificates, "guessed"), far.url)
            await far.next()
            here.send_nowait([HELLO])
            (answer,) = await near.frames(here)
            with pytest.raises(HandshakeRefused, match="invalid token"):
                decode_hello_response(answer)
            assert await log.heard("invalid token")
            await still_serves(far, near, scheme, certificates.credentials(Role.CLIENT, "a"))

    in_trio(test)


def test_waiting_node_refuses_a_token_with_an_error_that_clients_retry(
    scheme: str, certificates: Certificates
) -> None:
    node, url = certificates.credentials(), f"{scheme}://127.0.0.1:{free_base_port(1)}"

    async def probe(credentials: object) -> ProbeResponse | str:
        return await probes.probe(url, lambda _: transport(scheme, credentials), Probe())

    async def test() -> None:
        response = ProbeResponse(url, 1)
        async with trio.open_nursery() as nursery:
            await nursery.start(
                probes.listen, url, lambda _: transport(scheme, node), lambda _: response, str
            )
            reason = str(await probe(bearer(certificates)))
            assert "cannot validate tokens" in reason
            assert not is_permanent_error(reason)
            assert "presented no certificate" in str(await probe(NoCertificate(node)))
            assert await probe(certificates.credentials()) == response
            nursery.cancel_scope.cancel()

    in_trio(test)
    assert node.context(listening=True).verify_mode is ssl.CERT_REQUIRED


def test_token_cannot_authenticate_a_node(
    scheme: str, certificates: Certificates, log: RecordedRejections
) -> None:
    node = node_with_token(certificates)

    async def test() -> None:
        async with endpoint_pair(scheme, node) as (far, near):
            here = await near.dial(scheme, bearer(certificates), far.url)
            here.send_nowait([encode(Hello(CLUSTER, Kind.REPLICA, 2, 5, 7, 1))])
            await near.end(here)
            assert await log.heard("the certificate of client ci is not valid for node 2")

    in_trio(test)


def test_client_without_certificate_or_token_is_rejected(
    scheme: str, certificates: Certificates, log: RecordedRejections
) -> None:
    node = node_with_token(certificates)

    async def test() -> None:
        async with endpoint_pair(scheme, node) as (far, near):
            nobody = NoCertificate(certificates.credentials())
            here = await near.dial(scheme, nobody, far.url)
            here.send_nowait([HELLO])
            await near.end(here)
            assert await log.heard("unknown client: peer presented no certificate")
            node.tokens = {}
            # In a cluster without tokens, the TLS handshake itself requires a certificate.
            told = await refused(near, scheme, nobody, far.url)
            assert "peer requires a certificate, but none was presented" in told

    in_trio(test)


def test_token_is_not_sent_to_a_server_without_a_node_certificate(
    scheme: str, certificates: Certificates
) -> None:
    impostor = certificates.credentials(Role.CLIENT, "eve")

    async def test() -> None:
        async with endpoint_pair(scheme, impostor) as (far, near):
            with pytest.raises(TransportError, match="does not allow this purpose"):
                await near.dial(scheme, bearer(certificates), far.url)
            assert not any(far._came.values())

    in_trio(test)


def test_token_credentials_cannot_listen_and_do_not_expire(certificates: Certificates) -> None:
    shown = bearer(certificates)
    with pytest.raises(InvariantBroken):
        shown.context(listening=True)
    assert expiry_warning(shown.own, 0.0) == ""
    assert format_date(shown.own.ends) == "it is revoked"
