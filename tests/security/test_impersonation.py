"""Impersonation on real connections: only a gateway may impersonate, and only a client."""

from __future__ import annotations

from pathlib import Path

import pytest

from paxos.core.acl import THROUGH
from paxos.net.handshake import HandshakeInvalid, Hello, Kind, decode, decode_hello, encode
from paxos.net.peer_identity import Role
from paxos.security import credentials as credentials_module
from paxos.security.impersonation import COMBINED_NAME_BYTES_MAX, caller_frame
from paxos.security.token_credentials import TokenCredentials
from paxos.security.tokens import hash_token
from paxos.transport import TransportError
from tests.security.certificates import CLUSTER, Certificates
from tests.transports.tls_harness import RecordedRejections, endpoint_pair, in_trio
from transports import rejection_log

HELLO = encode(Hello(CLUSTER, Kind.CLIENT))


@pytest.fixture
def certificates(tmp_path, monkeypatch):
    monkeypatch.setattr(rejection_log, "_rate_limiter", RecordedRejections())
    monkeypatch.setattr(credentials_module, "RELOAD_INTERVAL_S", 0)
    return Certificates(tmp_path)


@pytest.mark.parametrize("scheme", ["tls", "wss"])
def test_gateway_impersonates_its_caller_until_its_certificate_is_revoked(certificates, scheme):
    node, file = certificates.credentials(), certificates.issue(Role.GATEWAY, "gw")
    gateway = credentials_module.Credentials(certificates.files(file))

    async def test():
        async with endpoint_pair(scheme, node) as (far, near):
            here = await near.dial(scheme, gateway.acting_for("alice"), far.url)
            there = await far.next()
            here.send_nowait([HELLO])
            assert await far.frames(there, 1) == [HELLO]
            assert there.who.proved_name == f"alice{THROUGH}gw"
            certificates.revoked.write_text(file.stem + "\n")
            node.end_revoked()
            assert "gateway gw: its certificate was revoked" in str(await far.end(there))
            await near.end(here)

    in_trio(test)


@pytest.mark.parametrize(
    ("role", "caller", "hello", "text"),
    [
        *[(role, "alice", HELLO, "is not a gateway's") for role in Role if role != Role.GATEWAY],
        *[
            (Role.GATEWAY, caller, HELLO, "only for a client")
            for caller in ("node 1", "everyone", "group:ops", "alice\thash", "a\nb", "x" * 256)
        ],
        (Role.GATEWAY, "\U0001f511" * (COMBINED_NAME_BYTES_MAX // 4), HELLO, "bytes together"),
        (Role.GATEWAY, "2", encode(Hello(CLUSTER, Kind.REPLICA, 2)), "not valid for node 2"),
    ],
    ids=lambda value: ascii(value)[:20],
)
def test_impersonation_by_a_non_gateway_or_of_a_non_client_is_rejected(
    certificates, role, caller, hello, text
):
    dialling = certificates.credentials(role, "2").acting_for(caller)

    async def test():
        async with endpoint_pair("tls", certificates.credentials()) as (far, near):
            here = await near.dial("tls", dialling, far.url)
            there = await far.next()
            here.send_nowait([hello])
            assert text in str(await far.end(there))
            assert text in decode((await near.frames(here, 1))[0]).reason
            await near.end(here)

    in_trio(test)


@pytest.mark.parametrize("first", ["token", "caller"])
def test_handshake_rejects_impersonation_after_a_token_or_another_impersonation(
    certificates, first
):
    node = certificates.credentials()
    node.tokens = {hash_token("secret"): "alice"}
    dialling = certificates.credentials(Role.GATEWAY, "gw").acting_for("alice")
    if first == "token":
        dialling = TokenCredentials(certificates.files(Path("unused")), "secret")

    async def test():
        async with endpoint_pair("tls", node) as (far, near):
            here = await near.dial("tls", dialling, far.url)
            there = await far.next()
            here.send_nowait([caller_frame("admin")])
            with pytest.raises(HandshakeInvalid):
                decode_hello((await far.frames(there, 1))[0])
            assert there.who.name == "alice"
            here.close()
            there.close()

    in_trio(test)


def test_client_rejects_a_gateway_certificate_as_a_node(certificates):
    async def test():
        async with endpoint_pair("tls", certificates.credentials(Role.GATEWAY, "gw")) as (
            far,
            near,
        ):
            with pytest.raises(TransportError, match="authenticated as gateway gw, not as a node"):
                await near.dial("tls", certificates.credentials(Role.CLIENT, "alice"), far.url)
            await far.end(await far.next())

    in_trio(test)
