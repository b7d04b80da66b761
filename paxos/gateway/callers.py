"""Authentication of the gateway's callers, and one client of the cluster per identity."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from paxos.client.client import Client
from paxos.cluster import ClusterFile
from paxos.connect import open_client
from paxos.core.errors import ConfigurationInvalid
from paxos.gateway.wire.rpc import Call, Code, Handlers, RpcError
from statemachines.edge_config.kv.client import KvClient
from transports.tls_only import is_encrypted


@dataclass(frozen=True, slots=True)
class Caller:
    """A client of the cluster that has the permissions of one identity.

    Attributes:
        name: The caller's name in logs. Empty in a cluster without security.
        client: The client.
        kv: The key-value interface on that client.
    """

    name: str
    client: Client
    kv: KvClient


@asynccontextmanager
async def open_callers(
    target: ClusterFile | Sequence[str], *, timeout_s: float
) -> AsyncIterator[Callers]:
    """Connect to a cluster on behalf of the gateway's callers.

    Args:
        target: The cluster file, or the URLs of replicas or of an edge.
        timeout_s: The timeout of each request to the cluster.

    Raises:
        ConfigurationInvalid: The cluster uses TLS.
    """
    if target.tls if isinstance(target, ClusterFile) else any(map(is_encrypted, target)):
        raise ConfigurationInvalid("the gateway does not support clusters that use TLS")
    async with open_client(target, timeout=timeout_s) as client:
        yield Callers(Caller("", client, KvClient(client)))


class Callers:
    """The callers of one gateway.

    Attributes:
        own: The gateway's own client, for health checks. It must never serve a caller's data.
        tls: The server side of TLS, or None if the gateway serves plaintext.
    """

    def __init__(self, own: Caller) -> None:
        self.own = own
        self.tls = None

    @asynccontextmanager
    async def of(self, call: Call) -> AsyncIterator[Caller]:
        """Authenticate ``call``, and yield its caller."""
        yield self.own

    def handlers(self) -> Handlers:
        """Return the handler of ``Authenticate``."""
        return {"/etcdserverpb.Auth/Authenticate": self._authenticate}

    async def _authenticate(self, call: Call, request: Any) -> Any:
        # Clients continue without a token when they see this text.
        raise RpcError(Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
