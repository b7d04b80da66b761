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


_KV_PATH = "/etcdserverpb.KV/"
_LEASE_PATH = "/etcdserverpb.Lease/"
_LOCK_PATH = "/v3lockpb.Lock/"
_ELECTION_PATH = "/v3electionpb.Election/"

METHODS = (
    Method(_KV_PATH + "Range", messages.RangeRequest, ("kv/range",)),
    Method(_KV_PATH + "Put", messages.PutRequest, ("kv/put",)),
    Method(_KV_PATH + "DeleteRange", messages.DeleteRangeRequest, ("kv/deleterange",)),
    Method(_KV_PATH + "Txn", messages.TxnRequest, ("kv/txn",)),
    Method(_KV_PATH + "Compact", messages.CompactionRequest, ("kv/compaction",)),
    Method(
        "/etcdserverpb.Watch/Watch",
        messages.WatchRequest,
        ("watch",),
        streams_requests=True,
        streams_responses=True,
    ),
    Method(_LEASE_PATH + "LeaseGrant", messages.LeaseGrantRequest, ("lease/grant",)),
    Method(
        _LEASE_PATH + "LeaseRevoke",
        messages.LeaseRevokeRequest,
        ("lease/revoke", "kv/lease/revoke"),
    ),
    Method(
        _LEASE_PATH + "LeaseKeepAlive",
        messages.LeaseKeepAliveRequest,
        ("lease/keepalive",),
        streams_requests=True,
        streams_responses=True,
    ),
    Method(
        _LEASE_PATH + "LeaseTimeToLive",
        messages.LeaseTimeToLiveRequest,
        ("lease/timetolive", "kv/lease/timetolive"),
    ),
    Method(
        _LEASE_PATH + "LeaseLeases",
        messages.LeaseLeasesRequest,
        ("lease/leases", "kv/lease/leases"),
    ),
    Method(_LOCK_PATH + "Lock", messages.LockRequest, ("lock/lock",)),
    Method(_LOCK_PATH + "Unlock", messages.UnlockRequest, ("lock/unlock",)),
    Method(_ELECTION_PATH + "Campaign", messages.CampaignRequest, ("election/campaign",)),
    Method(_ELECTION_PATH + "Proclaim", messages.ProclaimRequest, ("election/proclaim",)),
    Method(_ELECTION_PATH + "Leader", messages.LeaderRequest, ("election/leader",)),
    Method(
        _ELECTION_PATH + "Observe",
        messages.LeaderRequest,
        ("election/observe",),
        streams_responses=True,
    ),
    Method(_ELECTION_PATH + "Resign", messages.ResignRequest, ("election/resign",)),
    Method(
        "/etcdserverpb.Cluster/MemberList", messages.MemberListRequest, ("cluster/member/list",)
    ),
    Method("/etcdserverpb.Maintenance/Status", messages.StatusRequest, ("maintenance/status",)),
    Method("/etcdserverpb.Maintenance/Alarm", messages.AlarmRequest, ("maintenance/alarm",)),
    Method("/etcdserverpb.Auth/Authenticate", messages.AuthenticateRequest, ("auth/authenticate",)),
)

_VERSION_PREFIXES = ("/v3/", "/v3beta/", "/v3alpha/")

METHODS_BY_PATH = {method.path: method for method in METHODS}
METHODS_BY_ROUTE = {
    prefix + route: method
    for method in METHODS
    for route in method.routes
    for prefix in _VERSION_PREFIXES
}
PARTIAL_SERVICE_PREFIXES = tuple(
    prefix + service
    for prefix in _VERSION_PREFIXES
    for service in ("auth/", "cluster/", "maintenance/")
)
"""Route prefixes under which etcd has more methods. Those are "unimplemented", not "not found"."""
