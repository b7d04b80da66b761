"""Token authentication on real connections: sent only to nodes, and valid until revoked."""

from __future__ import annotations

from pathlib import Path

import pytest

from paxos.core.errors import InvariantBroken
from paxos.net.handshake import HandshakeRefused, Hello, Kind, decode_answer, encode
from paxos.net.peer_identity import Role
from paxos.security.credentials import Credentials, day, warning
from paxos.security.token_credentials import TokenCredentials
from paxos.security.tokens import frame_of, hash_of, new_token, shown_in
from paxos.transport import Proven, TransportError
from tests.security.certificates import CLUSTER, Certificates
from tests.transports.test_tls_refusals import Log, Nobody, in_trio, refused, sides, still_serves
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
def log(monkeypatch: pytest.MonkeyPatch) -> Log:
    log = Log()
    monkeypatch.setattr(rejection_log, "_repeats", log)
    return log


def knowing(certificates: Certificates) -> Credentials:
    """Return the credentials of a node that accepts a token for the client ci."""
    node = certificates.credentials()
    node.tokens = {hash_of(TOKEN): "ci"}
    return node


def bearer(certificates: Certificates, token: str = TOKEN) -> TokenCredentials:
    return TokenCredentials(certificates.files(Path("no certificate")), token)


def test_token_is_random_and_its_hash_is_what_a_frame_shows() -> None:
    assert new_token() != TOKEN
    assert shown_in(frame_of(TOKEN)) == hash_of(TOKEN)
    assert TOKEN not in hash_of(TOKEN)
    assert shown_in(HELLO) == ""


def test_whoever_shows_a_token_is_its_name_until_it_is_revoked(
    scheme: str, certificates: Certificates
) -> None:
    node = knowing(certificates)

    async def test() -> None:
        async with sides(scheme, node) as (far, near):
            here = await near.dial(scheme, bearer(certificates), far.url)
            there = await far.next()
            here.send_nowait([HELLO, b"a"])
            assert await far.frames(there, 2) == [HELLO, b"a"], "the token is for nobody else"
            assert isinstance(there, Proven)
            assert there.who.role is Role.CLIENT
            assert there.who.proved_name == f"ci\t{hash_of(TOKEN)}"
            node.tokens = {}
            node.end_revoked()
            assert "it was revoked or never issued" in str(await far.end(there))
            await near.end(here)

    in_trio(test)


def test_token_that_does_not_count_is_refused_and_others_get_through(
    scheme: str, certificates: Certificates, log: Log
) -> None:
    node = knowing(certificates)

    async def test() -> None:
        async with sides(scheme, node) as (far, near):
            here = await near.dial(scheme, bearer(certificates, "guessed"), far.url)
            await far.next()
            here.send_nowait([HELLO])
            (answer,) = await near.frames(here)
            with pytest.raises(HandshakeRefused, match="invalid token"):
                decode_answer(answer)
            assert await log.heard("invalid token")
            await still_serves(far, near, scheme, certificates.credentials(Role.CLIENT, "a"))

    in_trio(test)


def test_token_speaks_for_no_node(scheme: str, certificates: Certificates, log: Log) -> None:
    node = knowing(certificates)

    async def test() -> None:
        async with sides(scheme, node) as (far, near):
            here = await near.dial(scheme, bearer(certificates), far.url)
            here.send_nowait([encode(Hello(CLUSTER, Kind.REPLICA, 2, 5, 7, 1))])
            await near.end(here)
            assert await log.heard("the certificate of client ci is not valid for node 2")

    in_trio(test)


def test_who_shows_neither_certificate_nor_token_is_refused_either_way(
    scheme: str, certificates: Certificates, log: Log
) -> None:
    node = knowing(certificates)

    async def test() -> None:
        async with sides(scheme, node) as (far, near):
            nobody = Nobody(certificates.credentials())
            here = await near.dial(scheme, nobody, far.url)
            here.send_nowait([HELLO])
            await near.end(here)
            assert await log.heard("unknown client: peer presented no certificate")
            node.tokens = {}
            # In a cluster without tokens, the TLS handshake itself requires a certificate.
            told = await refused(near, scheme, nobody, far.url)
            assert "peer requires a certificate, but none was presented" in told

    in_trio(test)


def test_token_is_not_shown_to_somebody_who_is_no_node(
    scheme: str, certificates: Certificates
) -> None:
    impostor = certificates.credentials(Role.CLIENT, "eve")

    async def test() -> None:
        async with sides(scheme, impostor) as (far, near):
            with pytest.raises(TransportError, match="does not allow this purpose"):
                await near.dial(scheme, bearer(certificates), far.url)
            assert not any(far._came.values())

    in_trio(test)


def test_bearer_never_listens_and_has_no_certificate_that_ends(certificates: Certificates) -> None:
    shown = bearer(certificates)
    with pytest.raises(InvariantBroken):
        shown.context(listening=True)
    assert warning(shown.own, 0.0) == ""
    assert day(shown.own.ends) == "it is revoked"
