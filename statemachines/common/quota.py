"""Storage quotas: how many bytes of state and of history a built-in state machine may hold.

All state is in memory on every replica, so a limit on the number of entries is not enough. A state
machine discards its oldest history beyond ``history_bytes``, and rejects commands that add data
while its state is at or above ``state_bytes``.
The quota is replicated state. Both built-in machines accept the same request::

    QUOTA, state_bytes or nil, history_bytes or nil  (command: nil keeps the limit)  -> usage
    QUOTA                                            (query)                         -> usage

The state can exceed its limit by one command, so that the check of a write is a single comparison.
"""

from __future__ import annotations

from typing import Final, NamedTuple, Protocol, runtime_checkable

from msgpack import packb

from paxos.core.state_machine import CommandFailed, Ownership, RequiredPermission
from statemachines.common.fields import Fields, expect_fields, fail_malformed, unpack_fields

QUOTA: Final = 60
"""The request kind of both the quota command and the quota query."""

ENTRY_OVERHEAD_BYTES: Final = 256
"""The bytes charged against the quota for each key or task, in addition to its own size.

Never change this value, because replicated state depends on it.
"""

QUOTA_EXCEEDED_PREFIX: Final = "quota exceeded: "
"""The prefix of a quota error message. The rejected command can succeed once data is deleted."""

SET_QUOTA_PERMISSION: Final = Ownership("", "the quota", (RequiredPermission("administer"),))
"""The permission to set the quota.

It is not a plain ``RequiredPermission`` because, below feature level 5, every caller must get the
same "unknown command" error when the log is replayed.
"""

_FORMAT = 1
_QUOTA_BYTES_MAX = 2**63 - 1
_RECORD_TAG = "quota"


class Usage(NamedTuple):
    """The bytes that a state machine holds, and its limits."""

    state_bytes: int
    history_bytes: int
    state_bytes_max: int
    history_bytes_max: int


class Quota(NamedTuple):
    """The limits of one state machine, in bytes."""

    state_bytes: int
    history_bytes: int

    def apply_command(self, fields: Fields) -> Quota:
        """Return the quota that a QUOTA command asks for."""
        expect_fields(fields, 4)
        for limit in fields[2:]:
            if limit is not None and (type(limit) is not int or not 1 <= limit <= _QUOTA_BYTES_MAX):
                fail_malformed("a quota is not a number from 1")
        return Quota(fields[2] or self.state_bytes, fields[3] or self.history_bytes)

    def quota_exceeded_error(self) -> CommandFailed:
        """Return the error for a command that would add data to a full state."""
        return CommandFailed(
            f"{QUOTA_EXCEEDED_PREFIX}the state has reached its limit of {self.state_bytes}"
            " bytes; delete"
            " data, or raise the limit with `paxos quota --state SIZE`"
        )

    def records(self, default: Quota) -> tuple[Fields, ...]:
        """Return the quota's snapshot records.

        The default quota produces no record, so a snapshot without one has the default.
        """
        return () if self == default else ((_RECORD_TAG, *self, None),)

    @staticmethod
    def from_record(record: Fields) -> Quota | None:
        """Return the quota in a snapshot record, or None if it is another kind of record."""
        return Quota(*record[1:3]) if len(record) == 4 and record[0] == _RECORD_TAG else None


@runtime_checkable
class HasQuota(Protocol):
    """A state machine whose usage a node reports in its status and metrics."""

    def quota_usage(self) -> Usage | None:
        """Return the current usage, or None if no quota applies. Must be fast."""


def quota_command(state_bytes: int | None, history_bytes: int | None) -> bytes:
    """Return the command that changes the limits; None keeps a limit as it is."""
    command: bytes = packb((_FORMAT, QUOTA, state_bytes, history_bytes))
    return command


def quota_query() -> bytes:
    """Return the query for the usage."""
    query: bytes = packb((_FORMAT, QUOTA))
    return query


def decode_usage(response: bytes) -> Usage:
    """Decode the response to ``quota_command`` or ``quota_query``."""
    return Usage(*unpack_fields(response, _FORMAT)[1:])
