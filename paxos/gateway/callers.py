"""Authentication of the gateway's callers, and one client of the cluster per identity.

The gateway authorizes nothing itself. It connects to the replicas with the caller's token, or in
the name of the caller's certificate (``paxos.security.impersonation``), and they enforce the ACL.

It does check a token or name over its own connection first, and again every second. A failed login
therefore costs a read instead of a TLS handshake, takes no place in the table of identities, and
cannot make the replicas rate-limit the gateway's address.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple
from urllib.parse import urlsplit

import trio

import transports
from paxos.client.client import Client, LevelName
from paxos.cluster import ClusterFile
from paxos.connect import TransportFor, open_client
from paxos.core.acl import ACCESS, BEARER, IMPERSONATE
from paxos.errors import RequestFailed, RequestForbidden, RequestRefused
from paxos.gateway.tls import GatewayTls, load_gateway_tls
from paxos.gateway.validation import ValidatingWriter
from paxos.gateway.wire import messages
from paxos.gateway.wire.rpc import Call, Handlers, Message, RpcError, StatusCode
from paxos.logging.rate_limit import LogRateLimiter
from paxos.logging.setup import logger
from paxos.net.peer_identity import Identity
from paxos.security.credentials import Credentials
from paxos.security.impersonation import impersonation_error
from paxos.security.token_credentials import TokenCredentials
from paxos.security.tokens import hash_token
from paxos.support.exception_groups import unwrap_groups
from statemachines.edge_config.kv.client import KvClient
from transports.tls.stream import monitor_certificates
from transports.tls_only import enforce_tls

IDENTITIES_MAX = 256
"""The limit for identities with a client. Each uses one of a replica's client connections."""

IDLE_TIMEOUT_S = 60.0
"""An identity's client is closed after this long without a call."""

RECHECK_INTERVAL_S = 1.0
"""The interval between checks that an identity's token or ``impersonate`` grant still exists."""

REVOCATION_GRACE_S = 0.5
"""How long the calls of a revoked identity have to report their outcome before they are ended."""

CONCURRENT_LOGINS_MAX = 16
"""The limit for concurrent checks of new credentials, so that they cannot crowd out other reads."""

FAILED_LOGIN_DELAY_S = 0.1
"""The delay after a failed login. A connection attempts one login at a time."""

# Clients match these texts. The first makes them continue without a token, and the last two make
# them log in again.
AUTH_NOT_ENABLED = "etcdserver: authentication is not enabled"
LOGIN_FAILED = "etcdserver: authentication failed, invalid user ID or password"
NO_CREDENTIALS = "etcdserver: user name is empty"
INVALID_TOKEN = "etcdserver: invalid auth token"  # noqa: S105 - an error text


@dataclass(frozen=True, slots=True)
class Caller:
    """A client of the cluster that has the permissions of one identity.

    Attributes:
        name: The caller's name in logs. Empty if the gateway authenticates nobody.
        client: The client.
        kv: The key-value interface on that client.
        writer: Its puts and transactions, validated against the schemas.
    """

    name: str
    client: Client
    kv: KvClient
    writer: ValidatingWriter


class _Credential(NamedTuple):
    """A token's hash (``BEARER``) or a certificate's name (``IMPERSONATE``), as an ACL query."""

    kind: str
    value: str


@dataclass(slots=True, eq=False)
class _CallerEntry:
    """An identity in the table, and its calls in progress."""

    idle_since: float
    ready: trio.Event = field(default_factory=trio.Event)
    caller: Caller | None = None
    calls: set[trio.CancelScope] = field(default_factory=set)
    run_scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    revocation_error: RpcError | None = None


@asynccontextmanager
async def open_caller_registry(
    target: ClusterFile | Sequence[str], *, cluster: str = "", timeout_s: float
) -> AsyncIterator[CallerRegistry]:
    """Prepare to serve callers from a cluster. Nothing connects before the first request.

    Args:
        target: The cluster file, or the URLs of replicas or of an edge.
        cluster: The expected cluster ID; see ``paxos.open_client``.
        timeout_s: The timeout of each request to the cluster.

    Raises:
        ConfigurationInvalid: The cluster uses TLS, and the gateway's certificate is unusable.
    """
    tls = load_gateway_tls(target)
    if tls is None:
        _warn_about_unix_sockets(target)
    own_transports = transports.transport_for if tls is None else _make_tls_transports(target, tls)
    with unwrap_groups():
        async with (
            open_client(
                target, cluster=cluster, timeout=timeout_s, transport_for=own_transports
            ) as client,
            trio.open_nursery() as nursery,
        ):
            if tls is not None:
                nursery.start_soon(monitor_certificates, tls)
            caller = Caller(
                "" if tls is None else tls.own.name,
                client,
                KvClient(client),
                ValidatingWriter(client),
            )
            yield CallerRegistry(caller, tls, target, cluster, timeout_s, nursery)
            nursery.cancel_scope.cancel()


def _warn_about_unix_sockets(target: ClusterFile | Sequence[str]) -> None:
    for url in target.urls.values() if isinstance(target, ClusterFile) else target:
        if urlsplit(url).scheme == "unix":
            logger().warning(
                "NOT AUTHENTICATED: the gateway's port bypasses the file permissions of a socket",
                code="not_authenticated",
                url=url,
                advice="every user who can reach the port can use the socket;"
                " see docs/operate/etcd.md",
            )


def _make_tls_transports(
    target: ClusterFile | Sequence[str], credentials: Credentials
) -> TransportFor:
    """Return transports that always use TLS and present ``credentials``."""
    proxy = target.serving.connect_proxy if isinstance(target, ClusterFile) else ""
    return enforce_tls(
        partial(transports.transport_for, credentials=lambda: credentials, proxy=proxy)
    )


class CallerRegistry:
    """The callers of one gateway. Use ``open_caller_registry`` to create it.

    Attributes:
        gateway_caller: The gateway's own client. If the gateway has a certificate, it must never
            serve a caller's data.
        tls: The server side of TLS, or None if the gateway serves plaintext.
    """

    def __init__(
        self,
        gateway_caller: Caller,
        tls: GatewayTls | None,
        target: ClusterFile | Sequence[str],
        cluster: str,
        timeout_s: float,
        nursery: trio.Nursery,
    ) -> None:
        self.gateway_caller = gateway_caller
        self.tls = tls
        self._target = target
        self._cluster = cluster
        self._timeout_s = timeout_s
        self._nursery = nursery
        self._token_credentials = None if tls is None else TokenCredentials(tls.files, "")
        self._entries: dict[_Credential, _CallerEntry] = {}
        self._login_semaphore = trio.Semaphore(CONCURRENT_LOGINS_MAX)
        self._log_limiter = LogRateLimiter(logger())

    def handlers(self) -> Handlers:
        """Return the handler of ``Authenticate``."""
        return {"/etcdserverpb.Auth/Authenticate": self._authenticate}

    def lacks_credentials(self, call: Call) -> bool:
        """Return whether credentials are required, and ``call`` has no token or certificate."""
        return self.tls is not None and not _extract_token(call) and call.connection.peer is None

    @asynccontextmanager
    async def authenticate(self, call: Call) -> AsyncIterator[Caller]:
        """Authenticate ``call``, and yield its caller.

        Raises:
            RpcError: The credentials are missing or invalid. If they become invalid within the
                context, its body is cancelled.
            RequestRefused: The cluster is unavailable, so new credentials cannot be checked.
        """
        if self.tls is None:
            yield self.gateway_caller
            return
        token = _extract_token(call)
        credential = self._extract_credential(call, token)
        entry = self._entries.get(credential) or await self._admit_caller(call, credential, token)
        scope = trio.CancelScope()
        entry.calls.add(scope)
        try:
            with scope:
                if entry.caller is None:
                    await entry.ready.wait()
                assert entry.caller is not None
                yield entry.caller
                return
        except RequestForbidden:
            # Replicas report revoked credentials like a missing grant, but clients must know which.
            await self._recheck_credential(credential, entry, "linearizable")
            if entry.revocation_error is None:
                raise
        except RequestRefused:
            if entry.revocation_error is None:
                raise
        finally:
            entry.calls.remove(scope)
            entry.idle_since = trio.current_time()
        assert entry.revocation_error is not None
        raise RpcError(entry.revocation_error.code, entry.revocation_error.message)

    # --- logins ---

    async def _authenticate(self, call: Call, request: Message) -> Message:
        if self.tls is None:
            raise RpcError(StatusCode.FAILED_PRECONDITION, AUTH_NOT_ENABLED)
        _verify_peer_identity(call)
        async with self._throttle_login(call):
            credential = _Credential(BEARER, hash_token(request.password))
            name = await self._look_up_token_name(credential, "linearizable")
            if not name or name != request.name:
                raise RpcError(StatusCode.INVALID_ARGUMENT, LOGIN_FAILED)
        # Any gateway can pass the token itself on, so no gateway has to remember this login.
        return messages.AuthenticateResponse(
            header=messages.ResponseHeader(), token=request.password
        )

    def _extract_credential(self, call: Call, token: str) -> _Credential:
        """Return what a call presents. A token takes precedence over a certificate, as in etcd."""
        identity = _verify_peer_identity(call)
        if token:
            return _Credential(BEARER, hash_token(token))
        if identity is None:
            raise RpcError(StatusCode.INVALID_ARGUMENT, NO_CREDENTIALS)
        return _Credential(IMPERSONATE, identity.proved_name)

    @asynccontextmanager
    async def _throttle_login(self, call: Call) -> AsyncIterator[None]:
        """Limit the rate of a credential check, and log its failure."""
        async with call.connection.state.setdefault(CallerRegistry, trio.Lock()):
            try:
                async with self._login_semaphore:
                    yield
            except RpcError as error:
                # The user name is not logged, because it may be a token in the wrong field.
                self._warn(
                    "login failed",
                    error.message,
                    code="login_failed",
                    remote=call.connection.remote,
                )
                await trio.sleep(FAILED_LOGIN_DELAY_S)
                raise

    async def _look_up_token_name(self, credential: _Credential, level: LevelName) -> str:
        """Return the name of a token, or "" if it is invalid."""
        query = "\t".join(credential).encode()
        return (await self.gateway_caller.client.read(ACCESS, query, level=level))[1].decode()

    async def _check_credential(self, credential: _Credential, level: LevelName) -> str:
        """Return the caller's name if the replicas accept ``credential``.

        A local read keeps working without a quorum. It may be stale, so a denial is confirmed.

        Raises:
            RpcError: They do not.
        """
        assert self.tls is not None
        if credential.kind == BEARER:
            if name := await self._look_up_token_name(credential, level):
                return name
            auth_error = RpcError(StatusCode.UNAUTHENTICATED, INVALID_TOKEN)
        elif fault := impersonation_error(self.tls.own, credential.value):
            raise RpcError(StatusCode.PERMISSION_DENIED, fault)
        else:
            try:
                await self.gateway_caller.client.read(
                    ACCESS, "\t".join(credential).encode(), level=level
                )
            except RequestForbidden as error:
                auth_error = RpcError(StatusCode.PERMISSION_DENIED, error.reason)
            else:
                return credential.value
        if level == "linearizable":
            raise auth_error
        return await self._check_credential(credential, "linearizable")

    # --- the table of identities ---

    async def _admit_caller(self, call: Call, credential: _Credential, token: str) -> _CallerEntry:
        """Check new credentials, and start a client for them."""
        assert self.tls is not None and self._token_credentials is not None
        async with self._throttle_login(call):
            if credential in self._entries:  # an earlier call was waiting for the same check
                return self._entries[credential]
            name = await self._check_credential(credential, "local")
        if credential not in self._entries:
            self._evict_if_full()
            credentials = (
                self._token_credentials.with_token(token) if token else self.tls.acting_for(name)
            )
            entry = self._entries[credential] = _CallerEntry(trio.current_time())
            self._nursery.start_soon(self._run_client, credential, entry, name, credentials)
        return self._entries[credential]

    def _evict_if_full(self) -> None:
        if len(self._entries) < IDENTITIES_MAX:
            return
        idle = [
            (each.idle_since, credential)
            for credential, each in self._entries.items()
            if not each.calls
        ]
        if not idle:
            reason = (
                f"the gateway serves {IDENTITIES_MAX} identities, its limit: use another gateway"
            )
            self._warn("caller refused", reason, code="caller_refused")
            raise RpcError(StatusCode.RESOURCE_EXHAUSTED, reason)
        self._entries.pop(min(idle)[1]).run_scope.cancel()

    async def _run_client(
        self, credential: _Credential, entry: _CallerEntry, name: str, credentials: Credentials
    ) -> None:
        """Keep an identity's client open until it is idle, evicted or revoked."""
        transport_for = _make_tls_transports(self._target, credentials)
        async with open_client(
            self._target,
            cluster=self._cluster,
            timeout=self._timeout_s,
            transport_for=transport_for,
        ) as client:
            entry.caller = Caller(name, client, KvClient(client), ValidatingWriter(client))
            entry.ready.set()
            with entry.run_scope:
                while entry.calls or trio.current_time() < entry.idle_since + IDLE_TIMEOUT_S:
                    await trio.sleep(RECHECK_INTERVAL_S)
                    await self._recheck_credential(credential, entry, "local")
            if self._entries.get(credential) is entry:
                del self._entries[credential]

    async def _recheck_credential(
        self, credential: _Credential, entry: _CallerEntry, level: LevelName
    ) -> None:
        """End an identity's client and calls if its credentials have been revoked."""
        try:
            # Without an answer, the identity stays. The replicas still check its every request.
            with suppress(RequestRefused, RequestFailed):
                await self._check_credential(credential, level)
        except RpcError as error:
            if self._entries.get(credential) is not entry:
                return
            del self._entries[credential]
            assert entry.caller is not None
            self._warn(
                "caller revoked", error.message, code="caller_revoked", caller=entry.caller.name
            )
            entry.revocation_error = error
            # Closing the client ends a write in flight with an unknown outcome, which is accurate.
            entry.run_scope.cancel()
            for scope in entry.calls:
                scope.deadline = trio.current_time() + REVOCATION_GRACE_S

    def _warn(self, event: str, reason: str, *, code: str, **fields: str) -> None:
        now = trio.current_time()
        self._log_limiter.flush(now)
        self._log_limiter.warn(event, reason, now, code=code, **fields)


def _extract_token(call: Call) -> str:
    """Return the token in a call's metadata, under either of the names that etcd accepts."""
    text = call.metadata.get("token") or call.metadata.get("authorization", "")
    return text.removeprefix("Bearer ")


def _verify_peer_identity(call: Call) -> Identity | None:
    """Return the identity in the connection's client certificate, if it has one.

    Raises:
        RpcError: The certificate is not accepted.
    """
    identity: Identity | None = call.connection.peer
    if identity is not None and identity.fault:
        raise RpcError(StatusCode.UNAUTHENTICATED, f"{identity}: {identity.fault}")
    return identity
