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
from statemachines.edge_config import format as form
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv import permissions as kv_permissions
from statemachines.edge_config.kv import requests as kv
from statemachines.edge_config.lease_permissions import attachment_permission, holder_permissions
from statemachines.edge_config.leases import LeaseTable


def command_permissions(
    command: bytes, leases: LeaseTable, limits: EdgeConfigLimits
) -> Iterator[RequiredPermission | Ownership]:
    """Yield the permissions that a command requires, given the current ``leases``."""
    try:
        fields = unpack_fields(command, form.FORMAT)
    except CommandFailed:
        yield KV_FEATURE_GATE
        fields = unpack_fields(command, form.FORMAT, form.FORMAT_ANY_KEY)
        limits = form.any_key_limits(limits)
    kind = fields[1]
    if kind in kv.COMMAND_KINDS and fields[0] != form.FORMAT:
        yield from kv_permissions.command_permissions(fields, leases, limits)
    elif kind in (form.PUT, form.DELETE, form.COMPARE_AND_SET, form.ADD):
        key = _parse_key(fields, limits)
        if kind in (form.COMPARE_AND_SET, form.ADD):
            yield RequiredPermission("read", key)
        yield RequiredPermission("write", key)
    elif kind == form.TRANSACTION:
        expect_fields(fields, 5)
        yield from _transaction_permissions(fields, leases, limits)
    elif kind in (form.COMPACT, form.RETAIN):
        yield RequiredPermission("administer")
    elif kind in (form.GRANT, form.RENEW, form.REVOKE):
        yield RequiredPermission("lease", None)
        if kind != form.GRANT:
            permission = "lease" if kind == form.RENEW else "write"
            yield from holder_permissions(
                leases, leases.native_id(_parse_lease_id(fields)), permission
            )
    elif kind == QUOTA:
        yield SET_QUOTA_PERMISSION
    else:
        raise CommandFailed(form.UNKNOWN_COMMAND)


def _transaction_permissions(
    fields: Fields, leases: LeaseTable, limits: EdgeConfigLimits
) -> Iterator[RequiredPermission | Ownership]:
    _, _, conditions, then, otherwise = fields
    form.check_conditions(conditions, limits)
    form.check_operations(then, limits)
    form.check_operations(otherwise, limits)
    yield from (RequiredPermission("read", condition[0]) for condition in conditions)
    for operation in (*then, *otherwise):
        yield RequiredPermission("read" if operation[0] == form.GET else "write", operation[1])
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
    """Yield the permissions that a query or watch requires."""
    fields = form.unpack_request(query)
    kind = fields[1]
    if fields[0] != form.FORMAT:
        limits = form.any_key_limits(limits)
    if kind in kv.QUERY_KINDS and fields[0] != form.FORMAT:
        yield from kv_permissions.query_permissions(fields, limits)
    elif kind in (form.GET, form.HISTORY):
        yield RequiredPermission("read", _parse_key(fields, limits))
    elif kind in (form.STATS, QUOTA):
        yield RequiredPermission("read", None)
    elif kind == form.LEASE:
        yield RequiredPermission("lease", None)
        yield from (
            StoredPathPermission("read", key)
            for key in leases.keys(leases.native_id(_parse_lease_id(fields)))
        )
    elif kind in (form.CHANGES_SINCE, form.DELETED_KEYS):
        form.parse_skip(fields, 4)
        form.check_prefixes(fields[2], limits)
        yield from (RequiredPermission("read", _replication_path(prefix)) for prefix in fields[2])
    elif kind in (form.RANGE, form.LIST_KEYS, form.DIGEST):
        expect_fields(fields, 8 if kind == form.RANGE else 6)
        form.check_pattern(fields[2], limits)
        yield RequiredPermission(
            "read", _parent_path(fields[2]) if kind == form.RANGE else _replication_path(fields[2])
        )
    elif kind == form.QUEUE_POSITION:
        expect_fields(fields, 4)
        yield RequiredPermission("read", _parent_path(_parse_key(fields, limits)))
        if fields[3] is not None:
            form.check_pattern(fields[3], limits)
            yield RequiredPermission("read", _parent_path(fields[3]))
    elif kind == form.WATCH:
        form.parse_skip(fields, 5)
        pattern, exact = fields[2:4]
        form.check_pattern(pattern, limits)
        yield RequiredPermission("read", pattern if exact is True else _parent_path(pattern))
    else:
        fail_malformed("unknown query")


def _parse_key(fields: Fields, limits: EdgeConfigLimits) -> str:
    key = fields[2] if len(fields) > 2 else None
    form.check_key(key, limits)
    assert isinstance(key, str)
    return key


def _parse_lease_id(fields: Fields) -> int:
    """Return the lease ID in a request."""
    expect_fields(fields, 3)
    lease: int = fields[2]
    form.check_count(lease, "the lease", minimum=1)
    return lease


def _replication_path(prefix: str) -> str:
    """Like ``_parent_path``, for an edge's queries that replicate a prefix; see ``in_scope``."""
    return prefix if prefix == form.SCHEMAS_KEY else _parent_path(prefix)


def _parent_path(prefix: str) -> str:
    """Return the complete segments of a prefix: the deepest path that contains all its matches."""
    return prefix.rpartition("/")[0]
