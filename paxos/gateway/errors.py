"""The mapping from the library's exceptions to etcd's status codes and error texts.

Clients match the code and the whole text, so an error that etcd also has carries no details. The
gateway logs the details of the errors that an operator must fix.
"""

from __future__ import annotations

from paxos.core.errors import PaxosError
from paxos.core.state_machine import CommandFailed
from paxos.errors import (
    CommandCrashed,
    OutcomeUnknown,
    RequestForbidden,
    RequestRefused,
    ResultTooLarge,
)
from paxos.gateway.wire.rpc import Code, RpcError
from statemachines.common.requests import RequestInvalid
from statemachines.edge_config.kv import types

NO_LEADER = "etcdserver: no leader"
"""The request had no effect, and is safe to retry."""

TIMED_OUT = "etcdserver: request timed out"
"""The request may have been applied. It must never be reported as ``NO_LEADER``."""

LEASE_NOT_FOUND = "etcdserver: requested lease not found"
PERMISSION_DENIED = "etcdserver: permission denied"

# A text of None stands for the exception's own: etcd has no such error.
_STATUS_BY_ERROR: dict[type[Exception], tuple[Code, str | None]] = {
    types.KeyCompacted: (
        Code.OUT_OF_RANGE,
        "etcdserver: mvcc: required revision has been compacted",
    ),
    types.FutureRevision: (
        Code.OUT_OF_RANGE,
        "etcdserver: mvcc: required revision is a future revision",
    ),
    types.LeaseNotFound: (Code.NOT_FOUND, LEASE_NOT_FOUND),
    types.LeaseExists: (Code.FAILED_PRECONDITION, "etcdserver: lease already exists"),
    types.LeaseTooLong: (Code.OUT_OF_RANGE, "etcdserver: too large lease TTL"),
    types.KeyMissing: (Code.INVALID_ARGUMENT, "etcdserver: key is not provided"),
    types.KeyNotFound: (Code.INVALID_ARGUMENT, "etcdserver: key not found"),
    types.DuplicateKey: (Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request"),
    types.TooManyOperations: (
        Code.INVALID_ARGUMENT,
        "etcdserver: too many operations in txn request",
    ),
    types.RequestTooLarge: (Code.INVALID_ARGUMENT, "etcdserver: request is too large"),
    types.ValueProvided: (Code.INVALID_ARGUMENT, "etcdserver: value is provided"),
    types.LeaseProvided: (Code.INVALID_ARGUMENT, "etcdserver: lease is provided"),
    types.QuotaExceeded: (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"),
    types.ResponseTooLarge: (Code.RESOURCE_EXHAUSTED, None),
    RequestForbidden: (Code.PERMISSION_DENIED, PERMISSION_DENIED),
    RequestRefused: (Code.UNAVAILABLE, NO_LEADER),
    OutcomeUnknown: (Code.UNAVAILABLE, TIMED_OUT),
    # A command that fails in these two ways was applied, so the code must not invite a retry.
    ResultTooLarge: (Code.INTERNAL, None),
    CommandCrashed: (Code.INTERNAL, None),
    # Such as a write at an edge, or a cluster that needs `paxos upgrade`.
    CommandFailed: (Code.FAILED_PRECONDITION, None),
    RequestInvalid: (Code.INVALID_ARGUMENT, None),
    PaxosError: (Code.INTERNAL, None),
}


def to_rpc_error(error: Exception) -> RpcError | None:
    """Return the status for ``error``, or None if the error is a bug in the gateway."""
    if isinstance(error, RpcError):
        return error
    for kind in type(error).__mro__:
        if kind in _STATUS_BY_ERROR:
            code, text = _STATUS_BY_ERROR[kind]
            return RpcError(code, text or f"paxos: {error}")
    return None
