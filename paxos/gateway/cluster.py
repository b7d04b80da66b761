"""The member list, status, alarm list and ``/version``.

The members are gateways, not replicas, because clients connect to the addresses that they find in
the list. Every gateway accepts writes, so each one reports itself as the leader.
"""

from __future__ import annotations

import hashlib
import socket
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

from paxos.gateway.callers import CallerRegistry
from paxos.gateway.errors import NO_LEADER
from paxos.gateway.leader_probe import LeaderProbe
from paxos.gateway.wire import messages
from paxos.gateway.wire.rpc import Call, Handlers, Message, PageHandlers, RpcError, StatusCode

ETCD_VERSION = "3.5.13"
"""The version reported to clients, which choose routes and features by it.

It is the first 3.5 release from which Kubernetes requests progress notifications.
"""

_DB_BYTES_MIN = 1
"""``etcdctl endpoint status`` divides by the size, which is never 0 in etcd."""

_RAFT_TERM = 1  # constant, because Patroni avoids a member whose term is below one that it has seen


class ClusterService:
    """This gateway's view of the cluster, in etcd's terms.

    Args:
        callers: The gateway's callers.
        leader: The leader probe.
        url: The URL that this gateway listens on.
        advertise: The URLs of all gateways, this one first. If empty, the member list has only this
            gateway, at the address that the caller used.
    """

    def __init__(
        self, callers: CallerRegistry, leader: LeaderProbe, url: str, advertise: Sequence[str]
    ) -> None:
        self._callers = callers
        self._client = callers.gateway_caller.client
        self._leader = leader
        self._advertised_urls = tuple(dict.fromkeys(advertise))
        self._member_id = _stable_id(advertise[0] if advertise else f"{socket.gethostname()} {url}")

    def header(self, revision: int) -> Message:
        """Return the header of a response at ``revision``."""
        return messages.ResponseHeader(
            cluster_id=_stable_id(self._client.cluster),
            member_id=self._member_id,
            revision=revision,
            raft_term=_RAFT_TERM,
        )

    def handlers(self) -> Handlers:
        """Return the handlers of the Cluster and Maintenance services."""
        return {
            "/etcdserverpb.Cluster/MemberList": self._handle_member_list,
            "/etcdserverpb.Maintenance/Status": self._handle_status,
            "/etcdserverpb.Maintenance/Alarm": self._handle_alarm,
        }

    def pages(self) -> PageHandlers:
        """Return the pages, which need no authentication."""
        return {"/version": self._handle_version}

    async def _handle_member_list(self, call: Call, _request: Message) -> Message:
        # No authentication, as in etcd: some clients read the list before they log in.
        members = {_stable_id(url): [url] for url in self._advertised_urls}
        members = members or {self._member_id: _own_urls(call)}
        return messages.MemberListResponse(
            header=self.header(0),
            members=[
                messages.Member(
                    ID=member, name=urls[0].partition("://")[2], peerURLs=urls[:1], clientURLs=urls
                )
                for member, urls in members.items()
            ],
        )

    async def _handle_status(self, call: Call, _request: Message) -> Message:
        async with self._callers.authenticate(call) as caller:
            if not await self._leader.has_leader():
                return messages.StatusResponse(
                    header=self.header(0),
                    version=ETCD_VERSION,
                    dbSize=_DB_BYTES_MIN,
                    dbSizeInUse=_DB_BYTES_MIN,
                    raftTerm=_RAFT_TERM,
                    errors=[NO_LEADER],
                )
            status = await caller.kv.status()
        return messages.StatusResponse(
            header=self.header(status.revision),
            version=ETCD_VERSION,
            dbSize=max(_DB_BYTES_MIN, status.state_bytes),
            dbSizeInUse=max(_DB_BYTES_MIN, status.state_bytes),
            leader=self._member_id,
            raftIndex=status.slot,
            raftAppliedIndex=status.slot,
            raftTerm=_RAFT_TERM,
        )

    async def _handle_alarm(self, call: Call, request: Message) -> Message:
        # A full quota needs no alarm: writes succeed again as soon as there is room.
        if request.action == messages.AlarmRequest.ACTIVATE:
            raise RpcError(StatusCode.UNIMPLEMENTED, "paxos: alarms cannot be activated")
        async with self._callers.authenticate(call):
            return messages.AlarmResponse(header=self.header(0))

    async def _handle_version(self, _call: Call) -> tuple[int, Mapping[str, Any]]:
        return 200, {"etcdserver": ETCD_VERSION, "etcdcluster": "3.5.0"}


def _own_urls(call: Call) -> list[str]:
    """Return the URLs at which the caller may have reached this gateway."""
    addresses = [_usable_authority(call.authority) or call.connection.local]
    if call.metadata.get("content-type", "").startswith("application/grpc"):
        # A gRPC client with several endpoints names the first one on all its connections.
        addresses.append(call.connection.local)
    scheme = "https" if call.connection.tls else "http"
    return [f"{scheme}://{each}" for each in dict.fromkeys(addresses)]


def _usable_authority(authority: str) -> str:
    """Return ``authority`` if it is ``host:port``, else "". etcd's Go client may send a label."""
    host, _, port = authority.rpartition(":")
    is_address = host and port.isdecimal() and not set(host) & set("/#;= ")
    return authority if is_address else ""


@cache
def _stable_id(name: str) -> int:
    """Return a stable ID of 63 bits, which also fits a signed integer, or 0 for an empty name."""
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:8]) >> 1 if name else 0
