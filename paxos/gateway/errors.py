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
    PayloadTooLarge,
    RequestForbidden,
    RequestRefused,
    ResultTooLarge,
)
from paxos.gateway.wire.rpc import RpcError, StatusCode
from statemachines.common.requests import RequestInvalid
from statemachines.edge_config.kv import types

NO_LEADER = "etcdserver: no leader"
"""The request had no effect, and is safe to retry."""

TIMED_OUT = "etcdserver: request timed out"
"""The request may have been applied. It must never be reported as ``NO_LEADER``."""

LEASE_NOT_FOUND = "etcdserver: requested lease not found"
PERMISSION_DENIED = "etcdserver: permission denied"

# A text of None stands for the exception's own: etcd has no such error.
_STATUS_BY_ERROR: dict[type[Exception], tuple[StatusCode, str | None]] = {
    types.KeyCompacted: (
        StatusCode.OUT_OF_RANGE,
        "etcdserver: mvcc: required revision has been compacted",
    ),
    types.FutureRevision: (
        StatusCode.OUT_OF_RANGE,
        "etcdserver: mvcc: required revision is a future revision",
    ),
    types.LeaseNotFound: (StatusCode.NOT_FOUND, LEASE_NOT_FOUND),
    types.LeaseExists: (StatusCode.FAILED_PRECONDITION, "etcdserver: lease already exists"),
    types.LeaseTooLong: (StatusCode.OUT_OF_RANGE, "etcdserver: too large lease TTL"),
    types.KeyMissing: (StatusCode.INVALID_ARGUMENT, "etcdserver: key is not provided"),
    types.KeyNotFound: (StatusCode.INVALID_ARGUMENT, "etcdserver: key not found"),
    types.DuplicateKey: (
        StatusCode.INVALID_ARGUMENT,
        "etcdserver: duplicate key given in txn request",
    ),
    types.TooManyOperations: (
        StatusCode.INVALID_ARGUMENT,
        "etcdserver: too many operations in txn request",
    ),
    types.RequestTooLarge: (StatusCode.INVALID_ARGUMENT, "etcdserver: request is too large"),
    types.ValueProvided: (StatusCode.INVALID_ARGUMENT, "etcdserver: value is provided"),
    types.LeaseProvided: (StatusCode.INVALID_ARGUMENT, "etcdserver: lease is provided"),
    types.QuotaExceeded: (
        StatusCode.RESOURCE_EXHAUSTED,
        "etcdserver: mvcc: database space exceeded",
    ),
    types.ResponseTooLarge: (StatusCode.RESOURCE_EXHAUSTED, None),
    RequestForbidden: (StatusCode.PERMISSION_DENIED, PERMISSION_DENIED),
    PayloadTooLarge: (StatusCode.INVALID_ARGUMENT, "etcdserver: request is too large"),
    RequestRefused: (StatusCode.UNAVAILABLE, NO_LEADER),
    OutcomeUnknown: (StatusCode.UNAVAILABLE, TIMED_OUT),
    # A command that fails in these two ways was applied, so the code must not invite a retry.
    ResultTooLarge: (StatusCode.INTERNAL, None),
    CommandCrashed: (StatusCode.INTERNAL, None),
    # Such as a write at an edge, or a cluster that needs `paxos upgrade`.
    CommandFailed: (StatusCode.FAILED_PRECONDITION, None),
    RequestInvalid: (StatusCode.INVALID_ARGUMENT, None),
    PaxosError: (StatusCode.INTERNAL, None),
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
