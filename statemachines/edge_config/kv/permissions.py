"""The ACL permissions that the requests with etcd's semantics require.

A range needs the right on the deepest path that contains all its keys. ``/a/`` to ``/a0`` needs it
on ``/a``. The prefix ``/a`` needs it on all keys, because it also matches ``/ab``.
"""

from __future__ import annotations

from collections.abc import Iterator

from paxos.core.state_machine import Need, Ownership, SharedUse, StoredNeed
from statemachines.common.fields import Fields
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv import requests
from statemachines.edge_config.kv.changes import watched_pattern
from statemachines.edge_config.kv.requests import DeleteOp, Op, PutOp, Span, arguments, span_of
from statemachines.edge_config.lease_permissions import attachment_needs, holder_needs
from statemachines.edge_config.leases import Leases


def command_needs(
    fields: Fields, leases: Leases, limits: EdgeConfigLimits
) -> Iterator[Need | Ownership]:
    """Yield the permissions that one of the ``COMMANDS`` requires."""
    kind = fields[1]
    if kind == requests.WRITE:
        operation = requests.parse_operation(arguments(fields, tuple)[0], limits)
        yield from _operation_needs(operation, leases)
    elif kind == requests.COMPACT:
        yield Need("administer")
    elif kind == requests.LEASES:
        yield Need("lease", None) if arguments(fields, bool)[0] else Need("read")
    else:
        yield Need("lease", None)
        if kind == requests.TIME_TO_LIVE:
            yield from _time_to_live_needs(leases, *arguments(fields, int, bool))
        elif kind != requests.GRANT:
            right = "lease" if kind == requests.KEEP_ALIVE else "write"
            yield from holder_needs(leases, arguments(fields, int)[0], right)


def query_needs(fields: Fields, limits: EdgeConfigLimits) -> Iterator[Need]:
    """Yield the permissions that one of the ``QUERIES`` requires."""
    if fields[1] == requests.STATUS:
        yield Need("read", None)
    yield from (Need("read", _path(span)) for span in requests.spans(fields, limits))


def _operation_needs(operation: Op, leases: Leases) -> Iterator[Need | Ownership]:
    attached: dict[int, list[str]] = {}
    for part in requests.parts(operation):
        path = part.key if isinstance(part, PutOp) else _path(span_of(part.key, part.end))
        if isinstance(part, PutOp | DeleteOp):
            yield Need("write", path)
        if not isinstance(part, PutOp | DeleteOp) or part.prev_kv:
            yield Need("read", path)
        if isinstance(part, PutOp) and part.lease:
            yield Need("lease", path)
            attached.setdefault(part.lease, []).append(path)
    for lease, keys in attached.items():
        yield attachment_needs(leases, lease, keys)


def _time_to_live_needs(leases: Leases, lease: int, with_keys: bool) -> Iterator[Need | Ownership]:
    """Admit the owner, and any client that may read the lease's keys and so sees the lease."""
    keys = leases.keys(lease)
    kind = SharedUse if keys else Ownership
    yield kind(leases.owner(lease), f"lease {lease}", tuple(Need("read", key) for key in keys))
    if with_keys:
        yield from (StoredNeed("read", key) for key in keys)


def _path(span: Span) -> str:
    pattern, is_key = watched_pattern(span)
    return pattern if is_key else pattern.rpartition("/")[0]
