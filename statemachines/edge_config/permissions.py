"""The ACL permissions that each command and query of the configuration store requires.

ACL paths are the keys themselves. A prefix that ends inside a segment also matches sibling
segments. For example, ``site-7`` matches ``site-70/fps``, so reading that prefix requires
permission to read all keys. Reading ``site-7/`` requires permission only on ``site-7``.
"""

from __future__ import annotations

from collections.abc import Iterator

from paxos.core.state_machine import FROM_FEATURE_KV, CommandFailed, Need, Ownership, StoredNeed
from statemachines.common.fields import Fields, expect_fields, fail_malformed, unpack_fields
from statemachines.common.quota import MAY_SET_QUOTA, QUOTA
from statemachines.edge_config import format as form
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv import permissions as kv_permissions
from statemachines.edge_config.kv import requests as kv
from statemachines.edge_config.lease_permissions import attachment_needs, holder_needs
from statemachines.edge_config.leases import Leases


def command_needs(
    command: bytes, leases: Leases, limits: EdgeConfigLimits
) -> Iterator[Need | Ownership]:
    """Yield the permissions that a command requires, given the current ``leases``."""
    try:
        fields = unpack_fields(command, form.FORMAT)
    except CommandFailed:
        yield FROM_FEATURE_KV
        fields = unpack_fields(command, form.FORMAT, form.FORMAT_ANY_KEY)
        limits = form.any_key_limits(limits)
    kind = fields[1]
    if kind in kv.COMMANDS and fields[0] != form.FORMAT:
        yield from kv_permissions.command_needs(fields, leases, limits)
    elif kind in (form.PUT, form.DELETE, form.COMPARE_AND_SET, form.ADD):
        key = _key(fields, limits)
        if kind in (form.COMPARE_AND_SET, form.ADD):
            yield Need("read", key)
        yield Need("write", key)
    elif kind == form.TRANSACTION:
        expect_fields(fields, 5)
        yield from _transaction_needs(fields, leases, limits)
    elif kind in (form.COMPACT, form.RETAIN):
        yield Need("administer")
    elif kind in (form.GRANT, form.RENEW, form.END):
        yield Need("lease", None)
        if kind != form.GRANT:
            right = "lease" if kind == form.RENEW else "write"
            yield from holder_needs(leases, leases.native(_lease(fields)), right)
    elif kind == QUOTA:
        yield MAY_SET_QUOTA
    else:
        raise CommandFailed(form.UNKNOWN_COMMAND)


def _transaction_needs(
    fields: Fields, leases: Leases, limits: EdgeConfigLimits
) -> Iterator[Need | Ownership]:
    _, _, conditions, then, otherwise = fields
    form.check_conditions(conditions, limits)
    form.check_operations(then, limits)
    form.check_operations(otherwise, limits)
    yield from (Need("read", condition[0]) for condition in conditions)
    for operation in (*then, *otherwise):
        yield Need("read" if operation[0] == form.GET else "write", operation[1])
        if len(operation) == 5:
            yield Need("lease", operation[1])
    attached: dict[int, list[str]] = {}
    for operation in (*then, *otherwise):
        if len(operation) == 5:
            attached.setdefault(operation[4], []).append(operation[1])
    for lease, keys in attached.items():
        yield attachment_needs(leases, leases.native(lease), keys)


def query_needs(query: bytes, leases: Leases, limits: EdgeConfigLimits) -> Iterator[Need]:
    """Yield the permissions that a query or watch requires."""
    fields = form.unpack_request(query)
    kind = fields[1]
    if fields[0] != form.FORMAT:
        limits = form.any_key_limits(limits)
    if kind in kv.QUERIES and fields[0] != form.FORMAT:
        yield from kv_permissions.query_needs(fields, limits)
    elif kind in (form.GET, form.HISTORY):
        yield Need("read", _key(fields, limits))
    elif kind in (form.STATS, QUOTA):
        yield Need("read", None)
    elif kind == form.LEASE:
        yield Need("lease", None)
        yield from (StoredNeed("read", key) for key in leases.keys(leases.native(_lease(fields))))
    elif kind in (form.SINCE, form.DELETED):
        form.skip_of(fields, 4)
        form.check_prefixes(fields[2], limits)
        yield from (Need("read", _replicated(prefix)) for prefix in fields[2])
    elif kind in (form.RANGE, form.NAMES, form.DIGEST):
        expect_fields(fields, 8 if kind == form.RANGE else 6)
        form.check_pattern(fields[2], limits)
        yield Need("read", _whole(fields[2]) if kind == form.RANGE else _replicated(fields[2]))
    elif kind == form.POSITION:
        expect_fields(fields, 4)
        yield Need("read", _whole(_key(fields, limits)))
        if fields[3] is not None:
            form.check_pattern(fields[3], limits)
            yield Need("read", _whole(fields[3]))
    elif kind == form.WATCH:
        form.skip_of(fields, 5)
        pattern, exact = fields[2:4]
        form.check_pattern(pattern, limits)
        yield Need("read", pattern if exact is True else _whole(pattern))
    else:
        fail_malformed("unknown query")


def _key(fields: Fields, limits: EdgeConfigLimits) -> str:
    key = fields[2] if len(fields) > 2 else None
    form.check_key(key, limits)
    assert isinstance(key, str)
    return key


def _lease(fields: Fields) -> int:
    """Return the lease ID in a request."""
    expect_fields(fields, 3)
    lease: int = fields[2]
    form.check_count(lease, "the lease", least=1)
    return lease


def _replicated(prefix: str) -> str:
    """Like ``_whole``, for the queries with which an edge replicates a prefix; see ``in_scope``."""
    return prefix if prefix == form.SCHEMAS else _whole(prefix)


def _whole(prefix: str) -> str:
    """Return the complete segments of a prefix: the deepest path that contains all its matches."""
    return prefix.rpartition("/")[0]
