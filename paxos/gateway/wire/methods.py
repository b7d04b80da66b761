"""The table of etcd's methods: gRPC paths, request types and JSON routes."""

from __future__ import annotations

from typing import Any, NamedTuple

from paxos.gateway.wire import messages


class Method(NamedTuple):
    """One method of etcd's API.

    Attributes:
        path: The gRPC path.
        request: The class of its requests.
        routes: Its JSON routes, without the version prefix.
        streams_requests: Whether the client may send any number of requests.
        streams_responses: Whether the server may send any number of responses.
    """

    path: str
    request: Any
    routes: tuple[str, ...]
    streams_requests: bool = False
    streams_responses: bool = False


_KV = "/etcdserverpb.KV/"
_LEASE = "/etcdserverpb.Lease/"
_LOCK = "/v3lockpb.Lock/"
_ELECTION = "/v3electionpb.Election/"

METHODS = (
    Method(_KV + "Range", messages.RangeRequest, ("kv/range",)),
    Method(_KV + "Put", messages.PutRequest, ("kv/put",)),
    Method(_KV + "DeleteRange", messages.DeleteRangeRequest, ("kv/deleterange",)),
    Method(_KV + "Txn", messages.TxnRequest, ("kv/txn",)),
    Method(_KV + "Compact", messages.CompactionRequest, ("kv/compaction",)),
    Method(
        "/etcdserverpb.Watch/Watch",
        messages.WatchRequest,
        ("watch",),
        streams_requests=True,
        streams_responses=True,
    ),
    Method(_LEASE + "LeaseGrant", messages.LeaseGrantRequest, ("lease/grant",)),
    Method(
        _LEASE + "LeaseRevoke", messages.LeaseRevokeRequest, ("lease/revoke", "kv/lease/revoke")
    ),
    Method(
        _LEASE + "LeaseKeepAlive",
        messages.LeaseKeepAliveRequest,
        ("lease/keepalive",),
        streams_requests=True,
        streams_responses=True,
    ),
    Method(
        _LEASE + "LeaseTimeToLive",
        messages.LeaseTimeToLiveRequest,
        ("lease/timetolive", "kv/lease/timetolive"),
    ),
    Method(
        _LEASE + "LeaseLeases", messages.LeaseLeasesRequest, ("lease/leases", "kv/lease/leases")
    ),
    Method(_LOCK + "Lock", messages.LockRequest, ("lock/lock",)),
    Method(_LOCK + "Unlock", messages.UnlockRequest, ("lock/unlock",)),
    Method(_ELECTION + "Campaign", messages.CampaignRequest, ("election/campaign",)),
    Method(_ELECTION + "Proclaim", messages.ProclaimRequest, ("election/proclaim",)),
    Method(_ELECTION + "Leader", messages.LeaderRequest, ("election/leader",)),
    Method(
        _ELECTION + "Observe", messages.LeaderRequest, ("election/observe",), streams_responses=True
    ),
    Method(_ELECTION + "Resign", messages.ResignRequest, ("election/resign",)),
    Method(
        "/etcdserverpb.Cluster/MemberList", messages.MemberListRequest, ("cluster/member/list",)
    ),
    Method("/etcdserverpb.Maintenance/Status", messages.StatusRequest, ("maintenance/status",)),
    Method("/etcdserverpb.Maintenance/Alarm", messages.AlarmRequest, ("maintenance/alarm",)),
    Method("/etcdserverpb.Auth/Authenticate", messages.AuthenticateRequest, ("auth/authenticate",)),
)

_PREFIXES = ("/v3/", "/v3beta/", "/v3alpha/")

BY_PATH = {method.path: method for method in METHODS}
BY_ROUTE = {
    prefix + route: method for method in METHODS for route in method.routes for prefix in _PREFIXES
}
PARTIAL_SERVICES = tuple(
    prefix + service for prefix in _PREFIXES for service in ("auth/", "cluster/", "maintenance/")
)
"""Route prefixes under which etcd has more methods. Those are "unimplemented", not "not found"."""
