"""etcd's health probes and metrics page, which need no authentication."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from paxos.gateway.cluster import ETCD_VERSION
from paxos.gateway.leader_probe import LeaderProbe
from paxos.gateway.wire.rpc import Call, PageHandler, PageHandlers

HealthChecks = Mapping[str, Callable[[], Awaitable[bool]]]


def pages(leader: LeaderProbe) -> PageHandlers:
    """Return ``/health``, ``/livez``, ``/readyz``, their single checks, and ``/metrics``."""
    routes: dict[str, PageHandler] = {
        "/health": partial(_handle_health, leader),
        "/metrics": partial(_handle_metrics, leader),
    }
    probes: dict[str, HealthChecks] = {
        # A failed liveness probe restarts the gateway, which would not bring a replica back.
        "/livez": {"serializable_read": _always_pass},
        "/readyz": {
            "data_corruption": _always_pass,  # a gateway stores nothing
            "serializable_read": leader.is_replica_reachable,
            "linearizable_read": leader.probe,
        },
    }
    for path, checks in probes.items():
        routes[path] = partial(_handle_probe, checks)
        for name, check in checks.items():
            routes[f"{path}/{name}"] = partial(_handle_probe, {name: check})
    return routes


async def _always_pass() -> bool:
    return True


async def _handle_health(leader: LeaderProbe, call: Call) -> tuple[int, Mapping[str, Any]]:
    if "true" in call.query.get("serializable", ()):
        reason = "" if await leader.is_replica_reachable() else "RANGE ERROR:no replica responds"
    else:
        reason = "" if await leader.probe() else "RAFT NO LEADER"
    return 503 if reason else 200, {"health": "false" if reason else "true", "reason": reason}


async def _handle_probe(checks: HealthChecks, call: Call) -> tuple[int, str]:
    excluded = call.query.get("exclude", ())
    results = {name: await check() for name, check in checks.items() if name not in excluded}
    report = "".join(
        f"[+]{name} ok\n" if passed else f"[-]{name} failed: the cluster did not serve it\n"
        for name, passed in results.items()
    )
    if not all(results.values()):
        return 503, report
    return 200, f"{report}ok\n" if "verbose" in call.query else "ok\n"


async def _handle_metrics(leader: LeaderProbe, _call: Call) -> tuple[int, str]:
    return 200, (
        "# HELP etcd_server_has_leader 1 if this gateway reaches a leader with a quorum.\n"
        "# TYPE etcd_server_has_leader gauge\n"
        f"etcd_server_has_leader {await leader.has_leader():d}\n"
        "# HELP etcd_server_version The etcd version that this gateway reports.\n"
        "# TYPE etcd_server_version gauge\n"
        f'etcd_server_version{{server_version="{ETCD_VERSION}"}} 1\n'
    )
