"""Request errors, in three categories that callers must handle differently.

A *failed* command reached the state machine, which rejected it. A *refused* command was not
applied and never will be. A command with an *unknown* outcome may or may not be applied.
"""

from __future__ import annotations

from paxos.core.errors import CopyableError, PaxosError
from paxos.core.ids import Slot
from paxos.core.state_machine import CRASH_PREFIX, CommandFailed

RESULT_TOO_LARGE_PREFIX = "result too large to send: "
"""The prefix of the error that a replica sends for an oversized result. Clients match on it."""

_APPLIED_PREFIX = f"{RESULT_TOO_LARGE_PREFIX}the command WAS applied"


class RequestFailed(CommandFailed):
    """The state machine processed the request and rejected it. This result is final.

    Attributes:
        reason: The state machine's error message.
        slot: The slot in which the command was applied, or that the read reflects.
    """

    def __init__(self, reason: str, slot: Slot) -> None:
        super().__init__(reason)
        self.reason = reason
        self.slot = slot


class CommandCrashed(RequestFailed):
    """The state machine raised an exception other than ``CommandFailed``, which is a bug in it.

    A ``typed.State`` is unchanged. Any other state keeps the changes that the command made before
    the exception, on every replica. ``reason`` is the class name of the exception, and the replicas
    log its traceback. Queries and watches raise this error too.
    """

    def __init__(self, reason: str, slot: Slot) -> None:
        super().__init__(reason, slot)
        where = f" at slot {slot}" if slot else ""  # an edge does not know a sent command's slot
        self.args = (
            f"the state machine raised {reason}{where}. This is a bug in the state machine,"
            " not a rejection. Unless the state is a typed.State, any changes that the command made"
            " before the exception are kept. The traceback is in the log of a replica that ran the"
            " request (search for 'state machine raised')",
        )


def is_crash(error: BaseException) -> bool:
    """Whether an exception that a state machine raised is a bug in it, and not a rejection."""
    return not isinstance(error, CommandFailed) or isinstance(error, CommandCrashed)


class RequestForbidden(RequestFailed):
    """The cluster's ACL denies the request. Nothing was changed or disclosed.

    ``reason`` names the identity, the missing permission, and the command that grants it.
    """


class ResultUnavailable(RequestFailed):
    """The request succeeded, but its result is missing: **this is not a rejection**.

    A command was applied, so do not repeat it. Catch this before ``CommandFailed``. It is the base
    class of ``ResultTooLarge``, ``typed.ResultPurged`` and ``typed.ResultNotKept``.
    """


class ResultTooLarge(ResultUnavailable):
    """The request succeeded, but its result does not fit a frame (8 MiB) and was not sent.

    If the request was a command, it **was applied** at ``slot``, and ``applied`` is true: do not
    repeat it. If it was a read or a watch, nothing was changed.
    """

    def __init__(self, reason: str, slot: Slot) -> None:
        super().__init__(reason, slot)
        self.applied = reason.startswith(_APPLIED_PREFIX)


def encode_request_error(error: RequestFailed) -> str:
    """Return the text that a replica sent for ``error``. See ``paxos.error_texts``."""
    return CRASH_PREFIX + error.reason if isinstance(error, CommandCrashed) else error.reason


class RequestRefused(PaxosError):
    """The request had no effect and never will, so it is safe to retry. See ``reason``."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class RequestInvalid(CopyableError, ValueError):
    """The request is invalid regardless of the cluster's state. It had no effect."""


class PayloadTooLarge(RequestRefused, RequestInvalid):
    """The command or query exceeds a size limit: **a retry will fail too**. It had no effect.

    Split the request, or raise ``command_bytes_max``. A loop that retries on ``RequestRefused``
    must catch ``RequestInvalid`` first.
    """


class NoReplicaReachable(RequestRefused):
    """The request was refused because no replica was reachable before the timeout."""


class NoQuorum(NoReplicaReachable):
    """Some replicas respond, but too few to elect a leader. ``reason`` lists both groups."""


class ConnectionDenied(NoReplicaReachable):
    """The client and the replicas do not accept each other: **a retry will fail too**.

    A certificate or token is revoked, expired or untrusted, or the URLs lead to another cluster.
    This also ends watches and waits that have no timeout. See ``reason``. The subclass
    ``ClusterReplaced`` is the one case in which a retry works.
    """


class ClusterReplaced(ConnectionDenied):
    """The cluster was restored, or the edge was replaced: **earlier writes may be gone**.

    The request had no effect. The client has switched to the new cluster, so it raises this only
    for the calls that were pending then. Its locks are lost and its watches have ended. Read the
    state again before you retry.

    If the client was idle, its next call raises this. If a watch or a lease renewal reaches the new
    cluster first, your other calls raise nothing. To detect every restore, compare
    ``client.cluster`` with its earlier value. A watch that was not waiting at that moment raises
    ``RevisionCompacted``. ``reconfigure``, ``transfer_leader`` and ``take_snapshot`` do not cause
    the switch, and fail until a read or a write has.

    An idle holder of a lock notices only at its next renewal, or at the end of its block. Until
    then, another client may take the lock in the restored cluster. Service registrations renew
    themselves, and workers keep working.

    The client of an edge switches if the edge starts again on an empty directory, for the same site
    and cluster. What the old edge had not uploaded is gone. Edges are ordered by their start times,
    so if the new device's clock is far behind, restart the client.
    """


class NodeFailed(RequestRefused):
    """The embedded node that this client belongs to has failed: **do not retry on this client**.

    The request had no effect. Every later request fails too, until the program opens the node again
    or restarts. ``__cause__`` is the error that stopped the node.
    """


class OutcomeUnknown(PaxosError):
    """The command may have been applied, or may be applied later: **this is not a failure**.

    Do not retry blindly, because the command could be applied twice. Give a typed command an
    idempotency key with ``key=``, and retry with the same key. Otherwise, first read the state that
    the command would have changed.

    The ``state`` that ``client.explain`` returns is "done", "failed", "waiting" or "unknown". The
    last two mean that the command may have been applied, or may still be.

    Like all of the library's exceptions, it keeps its type and fields in a process pool.

    Attributes:
        reason: Why the outcome is unknown.
        request: The request ID, such as ``17.42``. Pass it to ``client.explain`` or ``paxos
            explain`` to look up the outcome. It is empty if the request has no ID.
    """

    def __init__(self, reason: str, request: str = "") -> None:
        super().__init__(reason)
        self.reason = reason
        self.request = request
