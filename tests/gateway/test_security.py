"""A gateway of a secure cluster: authentication, authorization and revocation."""

from __future__ import annotations

import ssl
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio
from structlog.testing import capture_logs

import paxos
from paxos import cluster as cluster_file
from paxos.client.access import Access
from paxos.core.acl import Grant
from paxos.core.errors import ConfigurationInvalid
from paxos.gateway import callers
from paxos.gateway.server import open_gateway
from paxos.gateway.wire.rpc import Call, Connection, RpcError, StatusCode
from paxos.net.peer_identity import Role
from paxos.security import credentials
from paxos.security.authority import Authority, make_tls_settings
from paxos.security.tokens import hash_token, new_token
from paxos.support.exception_groups import unwrap_groups
from paxos.testing.processes import free_base_port
from tests.gateway.gateways import HANG_S, Gateway
from tests.waiting import until
from transports.tls import stream as tls_stream

DENIED = (StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")
INVALID_TOKEN = (StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
LOGIN_FAILED = (
    StatusCode.INVALID_ARGUMENT,
    "etcdserver: authentication failed, invalid user ID or password",
)
TOKEN = new_token()
BOB = {"token": TOKEN}
BOBS_TOKEN = Grant("bob", "token", "", hash_token(TOKEN))
TRUST = Grant("gw", "impersonate", "", "everyone")
GRANTS = [
    Grant("admin", "administer"),
    BOBS_TOKEN,
    TRUST,
    Grant("gw", "read"),  # no caller may benefit from this
    *(
        Grant(who, right, "config", f"/{who}")
        for who in ("alice", "bob")
        for right in ("read", "write")
    ),
    Grant("alice", "lease", "config", "/alice"),
]


@pytest.fixture(autouse=True)
def without_delays(monkeypatch):
    monkeypatch.setattr(credentials, "RELOAD_INTERVAL_S", 0)
    monkeypatch.setattr(tls_stream, "CERT_CHECK_INTERVAL_S", 0.02)
    monkeypatch.setattr(callers, "FAILED_LOGIN_DELAY_S", 0)


class Secure:
    """A cluster of one replica with certificates for a gateway and its callers."""

    def __init__(self, directory):
        machines = {"config": "statemachines.edge_config:EdgeConfig"}
        self.file = cluster_file.bootstrap_cluster(
            directory, replicas=1, machines=machines, base_port=free_base_port(1), secure=True
        )
        self.authority = Authority(directory, self.file.cluster)
        self.authority.issue(Role.GATEWAY, "gw")
        self.gateway_file = replace(self.file, tls=make_tls_settings(Role.GATEWAY, "gw"))

    def caller(self, name=None, role=Role.CLIENT, url=None):
        context = ssl.create_default_context(cafile=self.authority.directory / "authority.pem")
        if name is not None:
            if not self.authority.path(role, name).exists():
                self.authority.issue(role, name)
            context.load_cert_chain(self.authority.path(role, name))
        return Gateway(url or self.url, ssl_context=context)

    @asynccontextmanager
    async def running(self, grants=GRANTS):
        with unwrap_groups(), trio.fail_after(HANG_S):
            async with paxos.open_node(self.file, 1), paxos.open_client(self.file) as admin:
                self.access = Access(admin)
                if grants:
                    await self.access.grant(*grants)
                async with open_gateway(self.gateway_file) as self.url:
                    yield


@pytest.fixture
def secure(tmp_path):
    return Secure(tmp_path / "cluster")


@asynccontextmanager
async def watching(gateway, key, metadata=None):
    async with gateway.stream("Watch", metadata) as stream:
        await stream.send(create_request={"key": key})
        assert (await stream.receive()).created
        await gateway.call("Put", metadata, key=key, value=b"1")
        assert (await stream.receive()).events
        yield stream


async def cancel_reason_of(stream):
    """Return why a watch ends. It must not deliver an event first."""
    try:
        response = await stream.receive()
    except RpcError as error:
        return error.message
    assert response.canceled
    assert not response.events
    return response.cancel_reason


@pytest.mark.slow
async def test_each_caller_has_exactly_its_own_grants(secure):
    async with secure.running():
        alice, bob = secure.caller("alice"), secure.caller()
        await alice.call("Put", key=b"/alice/a", value=b"1")
        await bob.call("Put", BOB, key=b"/bob/a", value=b"2")
        found = await alice.call("Range", key=b"/alice/", range_end=b"/alice0")
        assert [each.value for each in found.kvs] == [b"1"]
        for key in (b"/bob/a", b"alice/a", b"/alice2", b"/alice\0", b"/alice\xff/a"):
            assert await alice.error("Range", key=key) == DENIED
            assert await alice.error("Put", key=key) == DENIED
        assert await alice.error("Range", key=b"/alice/", range_end=b"/c") == DENIED
        assert await alice.error("Compact", revision=2) == DENIED
        assert await bob.error("DeleteRange", BOB, key=b"/alice/a") == DENIED
        # A token takes precedence over the connection's certificate.
        assert await alice.error("Range", BOB, key=b"/alice/a") == DENIED
        async with alice.stream("Watch") as stream:
            await stream.send(create_request={"key": b"/bob/a"})
            assert "permission denied" in await cancel_reason_of(stream)


@pytest.mark.slow
async def test_lease_is_restricted_to_its_owner_and_locks_require_key_permissions(secure):
    async with secure.running():
        alice, bob = secure.caller("alice"), secure.caller()
        assert await bob.error("LeaseGrant", BOB, TTL=600) == DENIED
        await secure.access.grant(Grant("carol", "lease"), Grant("carol", "write"))
        lease = (await alice.call("LeaseGrant", TTL=600)).ID
        carol = secure.caller("carol")  # behind the same gateway identity as alice
        assert await carol.error("LeaseRevoke", ID=lease) == DENIED
        assert await carol.error("Put", key=b"/carol", lease=lease) == DENIED
        assert await alice.error("Lock", name=b"/bob/lock", lease=lease) == DENIED
        held = await alice.call("Lock", name=b"/alice/lock", lease=lease)
        assert await bob.error("Unlock", BOB, key=held.key) == DENIED
        await alice.call("LeaseRevoke", ID=lease)


@pytest.mark.slow
async def test_call_without_credentials_is_refused_even_without_an_acl(secure):
    async with secure.running(grants=[]):
        refused = await secure.caller().error("Range", key=b"a")
        assert refused == (StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty")
        assert await secure.caller().error("Range", BOB, key=b"a") == INVALID_TOKEN
        await secure.caller("alice").call("Put", key=b"a")


async def test_watch_without_credentials_is_refused_and_its_stream_stays_open(secure):
    async with secure.running(grants=[]), secure.caller().stream("Watch") as stream:
        for _ in range(2):
            await stream.send(progress_request={})
            await stream.send(create_request={"key": b"a", "start_revision": 1})
            refusal = await stream.receive()
            assert (refusal.created, refusal.canceled, refusal.watch_id) == (True, True, -1)
            assert refusal.cancel_reason == "etcdserver: user name is empty"


@pytest.mark.slow
async def test_login_works_on_another_gateway_and_no_token_is_logged(secure):
    with capture_logs() as logs:
        async with secure.running(), open_gateway(secure.gateway_file) as other:
            nobody = secure.caller()
            for name, password in [("bob", "wrong"), ("alice", TOKEN), (TOKEN, ""), ("", "")]:
                failed = await nobody.error("Authenticate", name=name, password=password)
                assert failed == LOGIN_FAILED
            token = (await nobody.call("Authenticate", name="bob", password=TOKEN)).token
            await secure.caller(url=other).call("Put", {"authorization": token}, key=b"/bob/a")
            assert await nobody.error("Put", BOB, key=b"/alice/a") == DENIED
    assert "login failed" in str(logs)
    assert "bob may not write /alice/a" in str(logs)
    assert TOKEN not in str(logs)


@pytest.mark.slow
async def test_gateway_refuses_to_impersonate_a_node_or_an_ungranted_administrator(secure):
    async with secure.running():
        code, text = await secure.caller("1", Role.NODE).error("Range", key=b"a")
        assert code == StatusCode.PERMISSION_DENIED
        assert "not for a node" in text
        admin = secure.caller("admin", Role.ADMINISTRATOR)
        _, text = await admin.error("Put", key=b"a")
        assert text.endswith("paxos access grant gw impersonate admin")
        await secure.access.grant(TRUST._replace(path="admin"))
        await admin.call("Compact", revision=(await admin.call("Put", key=b"a")).header.revision)


@pytest.mark.slow
async def test_revoked_token_ends_watches_and_asks_for_a_new_login(secure):
    async with secure.running():
        bob = secure.caller()
        async with watching(bob, b"/bob/a", BOB) as stream:
            await secure.access.revoke(BOBS_TOKEN)
            assert await cancel_reason_of(stream) in (DENIED[1], INVALID_TOKEN[1])
        assert await bob.error("Range", BOB, key=b"/bob/a") == INVALID_TOKEN
        assert await bob.error("Authenticate", name="bob", password=TOKEN) == LOGIN_FAILED


@pytest.mark.slow
async def test_revoked_token_ends_an_idle_stream(secure, monkeypatch):
    monkeypatch.setattr(callers, "RECHECK_INTERVAL_S", 0.02)
    monkeypatch.setattr(callers, "REVOCATION_GRACE_S", 0)
    async with secure.running([*GRANTS, Grant("bob", "lease")]):
        bob = secure.caller()
        async with bob.stream("LeaseKeepAlive", BOB) as stream:
            await stream.send(ID=(await bob.call("LeaseGrant", BOB, TTL=600)).ID)
            assert (await stream.receive()).TTL
            await secure.access.revoke(BOBS_TOKEN)
            assert await cancel_reason_of(stream) == INVALID_TOKEN[1]


@pytest.mark.parametrize("grant", [Grant("alice", "read", "config", "/alice"), TRUST], ids=str)
@pytest.mark.slow
async def test_revoked_grant_ends_watches(secure, grant):
    async with secure.running():
        alice = secure.caller("alice")
        async with watching(alice, b"/alice/a") as stream:
            await secure.access.revoke(grant)
            reason = await cancel_reason_of(stream)
            assert "permission denied" in reason or "may not impersonate alice" in reason
        assert (await alice.error("Range", key=b"/alice/a"))[0] == StatusCode.PERMISSION_DENIED


@pytest.mark.slow
async def test_revoked_certificate_loses_its_connection_and_a_new_one_works(secure):
    async with secure.running():
        alice = secure.caller("alice")
        async with watching(alice, b"/alice/a") as stream:
            secure.authority.revoke(Role.CLIENT, "alice")
            with pytest.raises(trio.BrokenResourceError):
                await stream.receive()
        refused = (StatusCode.UNAUTHENTICATED, "client alice: its certificate was revoked")
        assert await alice.error("Range", key=b"/alice/a") == refused
        assert await alice.error("Range", BOB, key=b"/bob/a") == refused
        secure.authority.issue(Role.CLIENT, "alice")
        await secure.caller("alice").call("Range", key=b"/alice/a")


@pytest.mark.slow
async def test_expired_or_foreign_certificate_and_plaintext_fail_the_handshake(secure, tmp_path):
    foreign = Secure(tmp_path / "other").authority
    secure.authority.issue(Role.CLIENT, "alice", days=-1)
    async with secure.running():
        for file in (secure.authority.path(Role.CLIENT, "alice"), foreign.path(Role.NODE, "1")):
            context = ssl.create_default_context(
                cafile=secure.authority.directory / "authority.pem"
            )
            context.load_cert_chain(file)
            with pytest.raises(trio.BrokenResourceError) as caught:
                await Gateway(secure.url, ssl_context=context).call("Range", key=b"/alice/a")
            assert "ALERT" in str(caught.value.__cause__)
        async with await trio.open_tcp_stream("127.0.0.1", int(secure.url.split(":")[2])) as plain:
            await plain.send_all(b"GET /version HTTP/1.1\r\n\r\n")
            assert b"requires TLS" in await plain.receive_some()


@pytest.mark.slow
async def test_gateway_presents_a_replaced_certificate_without_a_restart(secure):
    async with secure.running():
        alice = secure.caller("alice")
        secure.authority.issue(Role.GATEWAY, "gw", hosts=["etcd.example.com"])
        with pytest.raises(trio.BrokenResourceError) as caught:
            await alice.call("Range", key=b"/alice/a")
        assert "mismatch" in str(caught.value.__cause__)
        secure.authority.issue(Role.GATEWAY, "gw", hosts=["127.0.0.1"])
        await alice.call("Range", key=b"/alice/a")


@pytest.mark.slow
async def test_identity_limit_evicts_idle_identities_but_not_busy_ones(secure, monkeypatch):
    monkeypatch.setattr(callers, "IDENTITIES_MAX", 1)
    bob = Call(Connection(tls=True), metadata=BOB)
    secure.authority.issue(Role.CLIENT, "alice")
    files = make_tls_settings(Role.CLIENT, "alice").files(secure.file.path, "", None)
    alice = Call(Connection(tls=True, peer=credentials.Credentials(files).own))
    async with (
        secure.running(),
        callers.open_caller_registry(secure.gateway_file, timeout_s=10) as table,
    ):
        async with table.authenticate(bob) as first, table.authenticate(bob) as second:
            assert first is second
            with pytest.raises(RpcError, match="its limit"):
                async with table.authenticate(alice):
                    pass
        async with table.authenticate(alice) as caller:
            assert caller.name == "alice"

        async def read_barrier() -> None:
            await first.client.read_barrier()

        with pytest.raises(paxos.RequestRefused, match="closed"):
            await until(read_barrier, "the evicted client is closed")


@pytest.mark.parametrize("plain", [False, True])
async def test_gateway_does_not_start_with_another_roles_certificate(secure, plain):
    file = replace(secure.file, tls=replace(secure.file.tls, plain=plain))
    for target in (file, list(secure.file.urls.values())):
        with pytest.raises(ConfigurationInvalid, match="paxos cert issue gateway"):
            async with open_gateway(target):
                pass


async def test_gateway_in_front_of_a_unix_socket_warns(short_path):
    with capture_logs() as logs:
        async with callers.open_caller_registry([f"unix://{short_path}/s"], timeout_s=1):
            pass
    assert "bypasses the file permissions" in logs[0]["event"]


@pytest.mark.slow
async def test_gateway_without_a_revocation_list_obeys_the_cluster(secure):
    secure.gateway_file = replace(
        secure.gateway_file, tls=replace(secure.gateway_file.tls, revoked="")
    )

    async def is_denied():
        try:
            await secure.caller("alice").call("Put", key=b"/alice/k", value=b"1")
        except RpcError as error:
            return "revoked" in error.message
        except trio.BrokenResourceError:
            pass  # the revocation has closed this connection
        return False

    async with secure.running():
        assert not await is_denied()
        secure.authority.revoke(Role.CLIENT, "alice")
        await until(is_denied)
        async with open_gateway(secure.gateway_file) as secure.url:
            assert await is_denied()
