"""The ACL permissions that the requests with etcd's semantics require.

A range needs the right on the deepest path that contains all its keys. ``/a/`` to ``/a0`` needs it
on ``/a``. The prefix ``/a`` needs it on all keys, because it also matches ``/ab``.
"""

from __future__ import annotations

from collections.abc import Iterator

from paxos.core.state_machine import Ownership, RequiredPermission, SharedUse, StoredPathPermission
from statemachines.common.fields import Fields
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv import requests
from statemachines.edge_config.kv.changes import watched_pattern
from statemachines.edge_config.kv.requests import (
    DeleteOp,
    Op,
    PutOp,
    Span,
    parse_arguments,
    to_span,
)
from statemachines.edge_config.lease_permissions import (
    attachment_permission,
    lease_holder_permissions,
)
from statemachines.edge_config.leases import LeaseTable
from statemachines.edge_config.schema_permissions import command_read_permission


def command_permissions(
    fields: Fields, leases: LeaseTable, limits: EdgeConfigLimits
) -> Iterator[RequiredPermission | Ownership]:
    """Yield the permissions that one of the ``COMMANDS`` requires."""
    kind = fields[1]
    if kind == requests.WRITE:
        operation = requests.parse_operation(parse_arguments(fields, tuple)[0], limits)
        yield from _operation_permissions(operation, leases)
    elif kind == requests.COMPACT:
        yield RequiredPermission("administer")
    elif kind == requests.LIST_LEASES:
        yield (
            RequiredPermission("lease", None)
            if parse_arguments(fields, bool)[0]
            else RequiredPermission("read")
        )
    else:
        yield RequiredPermission("lease", None)
        if kind == requests.TIME_TO_LIVE:
            yield from _time_to_live_permissions(leases, *parse_arguments(fields, int, bool))
        elif kind != requests.GRANT:
            permission = "lease" if kind == requests.KEEP_ALIVE else "write"
            yield from lease_holder_permissions(leases, parse_arguments(fields, int)[0], permission)


def query_permissions(fields: Fields, limits: EdgeConfigLimits) -> Iterator[RequiredPermission]:
    """Yield the permissions that one of the ``QUERIES`` requires."""
    if fields[1] == requests.STATUS:
        yield RequiredPermission("read", None)
    yield from (
        RequiredPermission("read", _covering_path(span))
        for span in requests.query_spans(fields, limits)
    )


def _operation_permissions(
    operation: Op, leases: LeaseTable
) -> Iterator[RequiredPermission | Ownership]:
    keys_by_lease: dict[int, list[str]] = {}
    for part in requests.flatten_operation(operation):
        path = part.key if isinstance(part, PutOp) else _covering_path(to_span(part.key, part.end))
        if isinstance(part, PutOp | DeleteOp):
            yield RequiredPermission("write", path)
        if not isinstance(part, PutOp | DeleteOp) or part.prev_kv:
            yield command_read_permission(path)
        if isinstance(part, PutOp) and part.lease:
            yield RequiredPermission("lease", path)
            keys_by_lease.setdefault(part.lease, []).append(path)
    for lease, keys in keys_by_lease.items():
        yield attachment_permission(leases, lease, keys)


def _time_to_live_permissions(
    leases: LeaseTable, lease: int, with_keys: bool
) -> Iterator[RequiredPermission | Ownership]:
    """Admit the owner, and any client that may read the lease's keys and so sees the lease."""
    keys = leases.keys(lease)
    kind = SharedUse if keys else Ownership
    yield kind(
        leases.owner(lease),
        f"lease {lease}",
        tuple(RequiredPermission("read", key) for key in keys),
    )
    if with_keys:
        yield from (StoredPathPermission("read", key) for key in keys)


def _covering_path(span: Span) -> str:
    pattern, is_single_key = watched_pattern(span)
    return pattern if is_single_key else pattern.rpartition("/")[0]
