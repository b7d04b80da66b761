"""A client with only a token: the node proves that it knows the token before it gets it."""

from __future__ import annotations

from pathlib import Path

import pytest

from paxos.client.reachability import is_permanent_error
from paxos.net.handshake import Hello, Kind, encode
from paxos.net.peer_identity import Role
from paxos.security import server_proof
from paxos.security.credentials import Credentials
from paxos.security.token_credentials import TokenOnlyCredentials
from paxos.security.tokens import hash_token, new_token
from paxos.transport import Authenticated, TransportError
from tests.security.certificates import CLUSTER, Certificates
from tests.transports.tls_harness import endpoint_pair, in_trio

HELLO = encode(Hello(CLUSTER, Kind.CLIENT))
TOKEN = new_token()

pytestmark = pytest.mark.parametrize("scheme", ["tls", "wss"])


@pytest.fixture
def node(tmp_path: Path) -> Credentials:
    node = Certificates(tmp_path).credentials()
    node.tokens = {hash_token(TOKEN): "ci"}
    return node


def refusal(scheme: str, node: Credentials, token: str = TOKEN) -> str:
    """Return why dialing fails. The server must not have received the token."""
    errors = []

    async def test() -> None:
        async with endpoint_pair(scheme, node) as (far, near):
            with pytest.raises(TransportError) as caught:
                await near.dial(scheme, TokenOnlyCredentials(token), far.url)
            errors.append(str(caught.value))
            assert not any(far._came.values())

    in_trio(test)
    return errors[0]


def test_token_authenticates_both_sides_until_the_acl_drops_it(
    scheme: str, node: Credentials
) -> None:
    tokens = node.tokens = dict(node.tokens)

    async def test() -> None:
        async with endpoint_pair(scheme, node) as (far, near):
            here = await near.dial(scheme, TokenOnlyCredentials(TOKEN), far.url)
            there = await far.next()
            here.send_nowait([HELLO])
            assert await far.frames(there) == [HELLO]
            assert isinstance(here, Authenticated) and isinstance(there, Authenticated)
            assert (here.who.role, there.who.name) == (Role.NODE, "ci")
            node.end_revoked()
            tokens.clear()  # in place, as the ACL does
            node.end_revoked()
            assert "it was revoked" in str(await far.end(there))
            await near.end(here)

    in_trio(test)


def test_unknown_token_is_a_permanent_error(scheme: str, node: Credentials) -> None:
    assert "invalid token" in refusal(scheme, node, new_token())
    node.tokens = {}
    assert "invalid token" in refusal(scheme, node)


def test_waiting_node_is_a_temporary_error(scheme: str, node: Credentials) -> None:
    node.is_waiting = True
    reason = refusal(scheme, node)
    assert "cannot validate tokens" in reason
    assert not is_permanent_error(reason)


def test_proof_for_another_certificate_is_rejected(
    scheme: str, node: Credentials, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is what a client sees if an intermediary passes its challenge on to a real node."""
    (tmp_path / "other").mkdir()
    intermediary = Certificates(tmp_path / "other").credentials()
    intermediary.tokens = {"0" * 64: "anyone"}
    monkeypatch.setattr(intermediary, "prover", node.prover)
    assert "its proof of the token is wrong" in refusal(scheme, intermediary)


def test_server_that_knows_only_the_id_of_the_token_is_rejected(
    scheme: str, node: Credentials
) -> None:
    node.tokens = {hash_token(TOKEN)[:16] + "0" * 48: "ci"}
    assert "its proof of the token is wrong" in refusal(scheme, node)


def test_earlier_proof_cannot_be_replayed(
    scheme: str, node: Credentials, monkeypatch: pytest.MonkeyPatch
) -> None:
    recorded = node.prover()(server_proof.new_challenge(hash_token(TOKEN)))
    monkeypatch.setattr(node, "prover", lambda: lambda _: recorded)
    assert "its proof of the token is wrong" in refusal(scheme, node)


def test_server_without_proofs_is_rejected_with_the_fix(scheme: str, node: Credentials) -> None:
    node.context(listening=True).set_alpn_protocols(["http/1.1"])
    assert "Set PAXOS_TLS_CA" in refusal(scheme, node)
