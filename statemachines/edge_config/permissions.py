"""The ACL permissions that each command and query of the configuration store requires.

ACL paths are the keys themselves. A prefix that ends inside a segment also matches sibling
segments. For example, ``site-7`` matches ``site-70/fps``, so reading that prefix requires
permission to read all keys. Reading ``site-7/`` requires permission only on ``site-7``.
"""

from __future__ import annotations

from collections.abc import Iterator

from paxos.core.state_machine import (
    KV_FEATURE_GATE,
    CommandFailed,
    Ownership,
    RequiredPermission,
    StoredPathPermission,
)
from statemachines.common.fields import Fields, expect_fields, fail_malformed, unpack_fields
from statemachines.common.quota import QUOTA, SET_QUOTA_PERMISSION
from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv import permissions as kv_permissions
from statemachines.edge_config.kv import requests as kv
from statemachines.edge_config.lease_permissions import (
    attachment_permission,
    lease_holder_permissions,
)
from statemachines.edge_config.leases import LeaseTable
from statemachines.edge_config.schema_permissions import admit_writers, command_read_permission

_ADMIN_COMMANDS = (fmt.COMPACT, fmt.RETAIN)


def is_administration(command: bytes) -> bool:
    """Return whether a command requires ``administer``, other than etcd's ``Compact``.

    Kubernetes makes that call every five minutes, and a gateway's callers have no role.
    """
    return unpack_fields(command, fmt.FORMAT, fmt.FORMAT_ANY_KEY)[1] in (*_ADMIN_COMMANDS, QUOTA)


def command_permissions(
    command: bytes, leases: LeaseTable, limits: EdgeConfigLimits
) -> Iterator[RequiredPermission | Ownership]:
    """Yield the permissions that a command requires, given the current ``leases``."""
    try:
        fields = unpack_fields(command, fmt.FORMAT)
    except CommandFailed:
        yield KV_FEATURE_GATE
        fields = unpack_fields(command, fmt.FORMAT, fmt.FORMAT_ANY_KEY)
        limits = fmt.any_key_limits(limits)
    kind = fields[1]
    if kind in kv.COMMAND_KINDS and fields[0] != fmt.FORMAT:
        yield from kv_permissions.command_permissions(fields, leases, limits)
    elif kind in (fmt.PUT, fmt.DELETE, fmt.COMPARE_AND_SET, fmt.ADD):
        key = _parse_key(fields, limits)
        if kind in (fmt.COMPARE_AND_SET, fmt.ADD):
            yield RequiredPermission("read", key)
        yield RequiredPermission("write", key)
    elif kind == fmt.TRANSACTION:
        expect_fields(fields, 5)
        yield from _transaction_permissions(fields, leases, limits)
    elif kind in _ADMIN_COMMANDS:
        yield RequiredPermission("administer")
    elif kind in (fmt.GRANT, fmt.RENEW, fmt.REVOKE):
        yield RequiredPermission("lease", None)
        if kind != fmt.GRANT:
            permission = "lease" if kind == fmt.RENEW else "write"
            yield from lease_holder_permissions(
                leases, leases.native_id(_parse_lease_id(fields)), permission
            )
    elif kind == QUOTA:
        yield SET_QUOTA_PERMISSION
    else:
        raise CommandFailed(fmt.UNKNOWN_COMMAND_ERROR)


def _transaction_permissions(
    fields: Fields, leases: LeaseTable, limits: EdgeConfigLimits
) -> Iterator[RequiredPermission | Ownership]:
    _, _, conditions, then, otherwise = fields
    fmt.check_conditions(conditions, limits)
    fmt.check_operations(then, limits)
    fmt.check_operations(otherwise, limits)
    yield from (command_read_permission(condition[0]) for condition in conditions)
    for operation in (*then, *otherwise):
        if operation[0] == fmt.GET:
            yield command_read_permission(operation[1])
        else:
            yield RequiredPermission("write", operation[1])
        if len(operation) == 5:
            yield RequiredPermission("lease", operation[1])
    keys_by_lease: dict[int, list[str]] = {}
    for operation in (*then, *otherwise):
        if len(operation) == 5:
            keys_by_lease.setdefault(operation[4], []).append(operation[1])
    for lease, keys in keys_by_lease.items():
        yield attachment_permission(leases, leases.native_id(lease), keys)


def query_permissions(
    query: bytes, leases: LeaseTable, limits: EdgeConfigLimits
) -> Iterator[RequiredPermission]:
    """Return the permissions that a query or watch requires."""
    return map(admit_writers, _query_paths(query, leases, limits))


def _query_paths(
    query: bytes, leases: LeaseTable, limits: EdgeConfigLimits
) -> Iterator[RequiredPermission]:
    fields = fmt.unpack_request(query)
    kind = fields[1]
    if fields[0] != fmt.FORMAT:
        limits = fmt.any_key_limits(limits)
    if kind in kv.QUERY_KINDS and fields[0] != fmt.FORMAT:
        yield from kv_permissions.query_permissions(fields, limits)
    elif kind in (fmt.GET, fmt.HISTORY):
        yield RequiredPermission("read", _parse_key(fields, limits))
    elif kind in (fmt.STATS, QUOTA):
        yield RequiredPermission("read", None)
    elif kind == fmt.LEASE:
        yield RequiredPermission("lease", None)
        yield from (
            StoredPathPermission("read", key)
            for key in leases.keys(leases.native_id(_parse_lease_id(fields)))
        )
    elif kind in (fmt.CHANGES_SINCE, fmt.DELETED_KEYS):
        fmt.parse_skip_count(fields, 4)
        fmt.check_prefixes(fields[2], limits)
        yield from (RequiredPermission("read", _replication_path(prefix)) for prefix in fields[2])
    elif kind in (fmt.RANGE, fmt.INTERNAL_RANGE, fmt.LIST_KEYS, fmt.DIGEST):
        is_for_edge = kind in (fmt.LIST_KEYS, fmt.DIGEST)
        expect_fields(fields, 6 if is_for_edge else 8)
        fmt.check_pattern(fields[2], limits)
        yield RequiredPermission(
            "read", _replication_path(fields[2]) if is_for_edge else _parent_path(fields[2])
        )
    elif kind == fmt.QUEUE_POSITION:
        expect_fields(fields, 4)
        yield RequiredPermission("read", _parent_path(_parse_key(fields, limits)))
        if fields[3] is not None:
            fmt.check_pattern(fields[3], limits)
            yield RequiredPermission("read", _parent_path(fields[3]))
    elif kind == fmt.WATCH:
        fmt.parse_skip_count(fields, 5)
        pattern, exact = fields[2:4]
        fmt.check_pattern(pattern, limits)
        yield RequiredPermission("read", pattern if exact is True else _parent_path(pattern))
    else:
        fail_malformed("unknown query")


def _parse_key(fields: Fields, limits: EdgeConfigLimits) -> str:
    key = fields[2] if len(fields) > 2 else None
    fmt.check_key(key, limits)
    assert isinstance(key, str)
    return key


def _parse_lease_id(fields: Fields) -> int:
    """Return the lease ID in a request."""
    expect_fields(fields, 3)
    lease: int = fields[2]
    fmt.check_count(lease, "the lease", minimum=1)
    return lease


def _replication_path(prefix: str) -> str:
    """Like ``_parent_path``, for an edge's queries that replicate a prefix; see ``in_scope``."""
    return prefix if prefix == fmt.SCHEMAS_KEY else _parent_path(prefix)


def _parent_path(prefix: str) -> str:
    """Return the complete segments of a prefix: the deepest path that contains all its matches."""
    return prefix.rpartition("/")[0]
