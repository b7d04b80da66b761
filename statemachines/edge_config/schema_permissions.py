"""The permission to read the schemas, which every writer has because it must validate."""

from __future__ import annotations

from paxos.core.config import FEATURE_SCHEMA_GUARDS
from paxos.core.state_machine import RequiredPermission, WriterPermission
from statemachines.edge_config.format import SCHEMAS_KEY


class _GuardPermission(WriterPermission):
    """A command's refusal is replicated state, so this needs a feature level, unlike a query."""

    __slots__ = ()
    feature = FEATURE_SCHEMA_GUARDS


def command_read_permission(path: str) -> RequiredPermission:
    """Return the permission for a condition or a read in a command."""
    return (_GuardPermission if path == SCHEMAS_KEY else RequiredPermission)("read", path)


def admit_writers(permission: RequiredPermission) -> RequiredPermission:
    """Return a query's permission in a form that writers have, if it is for the schemas."""
    is_schema = (permission.path or "").partition("/")[0] == SCHEMAS_KEY
    return WriterPermission(*permission) if is_schema else permission
