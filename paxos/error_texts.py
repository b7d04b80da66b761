"""The parser of error texts, which turns what another process has reported into an exception class.

A result, a refusal and a handshake carry their error as text alone. Callers branch on the classes
here, never on the text, so that a reader finds every dependency on a wording in one table. The
patterns are part of the protocol: nodes of the previous release send these texts too. For example,
rewording "quota exceeded: " would make an edge discard a write that it should retry.

The classes are not public. Each derives from the documented class that a program catches.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from paxos.core.client.events import is_too_large
from paxos.core.ids import Slot
from paxos.core.state_machine import CommandFailed
from paxos.errors import (
    ClusterReplaced,
    CommandCrashed,
    ConnectionDenied,
    NoReplicaReachable,
    PayloadTooLarge,
    RequestFailed,
    RequestForbidden,
    RequestRefused,
    ResultTooLarge,
)


class _Detailed:
    """A mixin for errors whose pattern has a group. ``detail`` is the text that it has matched."""

    detail = ""


# --- requests that a state machine has rejected ---------------------------------------------------


class UnknownMachine(_Detailed, RequestFailed):
    """The cluster does not run the state machine that ``detail`` names."""

    @property
    def known_machines(self) -> list[str]:
        """The names of those that it runs."""
        return self.reason.partition("; this cluster has: ")[2].split(", ")


class UnknownTypedRequest(_Detailed, RequestFailed):
    """A typed state machine cannot decode the request. ``detail`` is the rest of the message."""


class UnknownBuiltInRequest(RequestFailed):
    """A built-in state machine has no such command or query."""


class FieldNotInForce(RequestFailed):
    """A typed query has read a field whose version is not active yet."""


class IdempotencyKeyTaken(RequestFailed):
    """The key belongs to another command. The typed client raises ``KeyReused``."""


class IdempotentResultErased(RequestFailed):
    """A purge has erased the key's result. The typed client raises ``ResultPurged``."""


class QuotaExceeded(RequestFailed):
    """A quota is full, so the same command may succeed later."""


class NotAnInteger(RequestFailed):
    """A counter's key holds something else."""


class TaskFinished(RequestFailed):
    """The task is already done or dead."""


class UnknownTaskFields(RequestFailed):
    """A task has fields that the cluster's feature level does not allow."""


class TaskUnplaceable(RequestFailed):
    """No known worker meets the task's constraints."""


class TaskConflict(_Detailed, RequestFailed):
    """The task with the ID ``detail`` exists with other content."""


class SchemasNotCopied(RequestFailed):
    """The edge has no copy of the schemas yet."""


class SchemasUnreadable(RequestForbidden):
    """The ACL does not let the client read the schemas."""


class CopyIncomplete(RequestFailed):
    """The edge's copy has only the keys that are paths."""


class PendingWritesFull(RequestFailed):
    """The edge has reached its limit of pending writes."""


class TooManyEdgeKeys(_Detailed, RequestFailed):
    """A write has more keys than the edge allows. ``detail`` is the limit."""


class SendQueueFull(_Detailed, RequestFailed):
    """The edge's send queue is full. ``detail`` is the option that sets the limit, if any."""


class SendRequestInvalid(_Detailed, RequestFailed):
    """The edge's send queue has rejected a request. ``detail`` says why."""


class SentOutOfOrder(RequestFailed):
    """A sent command has arrived before the one that precedes it."""


class NeedsFailed(RequestFailed):
    """The ``needs`` method of a sent command has raised an exception."""


type _Table[E] = Sequence[tuple[re.Pattern[str], type[E]]]


def _compile[E](patterns: dict[type[E], str]) -> _Table[E]:
    """Return a table whose first match wins. Each pattern matches at the start of the text."""
    return [(re.compile(pattern, re.DOTALL), cls) for cls, pattern in patterns.items()]


_FAILURES: _Table[RequestFailed] = _compile(
    {
        CommandCrashed: r"unhandled exception in the state machine: (.*)",
        ResultTooLarge: r"result too large to send: ",
        SchemasUnreadable: r"not allowed: .* may not read \.schemas ",
        RequestForbidden: r"not allowed: ",
        UnknownMachine: r"no state machine is named(?: '([^']*)')?",
        UnknownTypedRequest: (
            r"the replicas do not know this request: they run another release of the state"
            r" machine(.*)"
        ),
        UnknownBuiltInRequest: r"malformed: unknown ",
        FieldNotInForce: r"a field is not in force yet: ",
        IdempotencyKeyTaken: r"the idempotency key was used for another command",
        IdempotentResultErased: r"the command with this key was applied, but its result was purged",
        QuotaExceeded: r"quota exceeded: ",
        TaskFinished: r"task \S+ is (?:done|dead)\Z",
        UnknownTaskFields: r"malformed: a task has another number of fields\Z",
        TaskUnplaceable: r"task \S+ cannot be met",
        TaskConflict: r"task (\S+) exists with other content\Z",
        SchemasNotCopied: r"'\.schemas' is not in the scope of this edge yet; ",
        CopyIncomplete: r"this edge may lack keys, ",
        PendingWritesFull: r"\d+ writes wait for the cluster already: ",
        TooManyEdgeKeys: r"too many keys for a write at an edge: the limit is (\d+)\Z",
        SendQueueFull: r"the edge's send queue is full(?:.*\((--queue-size)\)\Z)?",
        SendRequestInvalid: r"send queue: (.*)",
        SentOutOfOrder: r"this is not the next command of its edge\Z",
        NeedsFailed: r"the command's needs\(\) failed: ",
        NotAnInteger: r".*holds no whole number of up to \d+ digits\Z",
    }
)

_BUILTINS_HINT = (
    "Locks, client.config and tasks need the built-in state machines: pass builtins=True to"
    " open_node on every replica, or to open_local"
)
_UNKNOWN_MACHINE_HINTS = {
    "config": _BUILTINS_HINT,
    "tasks": _BUILTINS_HINT,
    ".access": "ACLs need a cluster with mutual TLS",
}
"""Fixes that the client adds to an error, because the text from a replica is replicated state."""


def decode_request_error(text: str, slot: Slot = 0) -> RequestFailed:
    """Return the exception for the text of a failed request, as a replica sent it."""
    cls, detail = _look_up(_FAILURES, text, RequestFailed)
    error = _with_detail(cls(detail if cls is CommandCrashed else text, slot), detail)
    if cls is UnknownMachine and (hint := _UNKNOWN_MACHINE_HINTS.get(detail)):
        error.args = (f"{text}. {hint}",)
    return error


def parse_failure(failure: CommandFailed) -> RequestFailed:
    """Classify the failure of any connection. A test's connection may raise the base class."""
    if isinstance(failure, CommandCrashed):
        return failure
    reason = str(getattr(failure, "reason", failure))
    return decode_request_error(reason, getattr(failure, "slot", 0))


# --- requests that were refused -------------------------------------------------------------------


class ReplicasDisagree(RequestRefused):
    """The user's state machines are held, because replicas have computed different results."""


class ReadTimedOut(RequestRefused):
    """No replica has answered the read, and none has said why."""


class NothingToSnapshot(RequestRefused):
    """The node takes no snapshot, because it has applied no slot yet."""


class SnapshotUnconfirmed(RequestRefused):
    """The node takes no snapshot, because no majority has confirmed its results."""


class ArchiveNotOwned(RequestRefused):
    """The cluster writes nothing to its archive until it takes the archive over."""


class ClientClosed(RequestRefused):
    """The program has closed the client."""


class UpstreamReplaced(_Detailed, ClusterReplaced):
    """The client's edge now follows the cluster with the ID ``detail``."""


_REFUSALS: _Table[RequestRefused] = _compile(
    {
        UpstreamReplaced: r"the cluster was restored or replaced: the edge now follows (\S+),",
        ClusterReplaced: r"the cluster was restored or replaced",
        ConnectionDenied: r"the connection was denied",
        ReplicasDisagree: r".*the replicas disagree on the result of",
        ClientClosed: r"the client is closed\Z",
        ReadTimedOut: r"no answer before the deadline",
        NothingToSnapshot: r"nothing has been decided yet",
        SnapshotUnconfirmed: r"no majority has confirmed this node's results; ",
        ArchiveNotOwned: r".*`paxos archive take-over`",
    }
)


def parse_refusal(reason: str) -> RequestRefused:
    """Return the exception for the reason that a request was refused."""
    if is_too_large(reason):
        return PayloadTooLarge(reason)
    cls, detail = _look_up(_REFUSALS, reason, RequestRefused)
    return _with_detail(cls(reason), detail)


# --- connections that have failed -----------------------------------------------------------------


class OtherCluster(ConnectionDenied):
    """The URL leads to another cluster. Unlike a credential, a running client cannot change it."""


class TokenRejected(ConnectionDenied):
    """The node does not accept the token."""


class CertificateRejected(ConnectionDenied):
    """One side does not accept the other's certificate."""


class UpgradeRequired(ConnectionDenied):
    """A release is too old, or the cluster's feature level is too low. The reason has the fix."""


class NodeWaiting(_Detailed, NoReplicaReachable):
    """The node has no open log yet. ``detail`` says what it waits for."""


class ProbeForbidden(NoReplicaReachable):
    """The node takes no probe from this identity."""


class PeerRolledBack(NoReplicaReachable):
    """The peer has found that its own data directory went back."""


class SettingsDiffer(NoReplicaReachable):
    """The peer differs in a setting that must be the same on every node."""


class CertificateUnusable(NoReplicaReachable):
    """Any other problem with a certificate, which may end by itself."""


class HostUnknown(NoReplicaReachable):
    """The DNS lookup has failed."""


_CONNECTION_ERRORS: _Table[NoReplicaReachable] = _compile(
    {
        # First, because a waiting node may quote the errors of its own connections.
        NodeWaiting: r"(?:[^;(]*?: )??waiting: (.*)",
        PeerRolledBack: r"this data directory went back",
        OtherCluster: r".*(?:belongs to cluster|a node of cluster)",
        TokenRejected: r".*invalid token",
        CertificateRejected: (
            r".*(?:peer (?:rejected our |requires a )?certificate|presented no certificate"
            r"|\bits certificate\b|\bits CA\b|rejected the server.*certificate)"
        ),
        UpgradeRequired: r".*(?:speaks protocol version|the cluster is still at feature level)",
        ConnectionDenied: (
            r".*(?:rejected the server|the server authenticated as|this port requires TLS)"
        ),
        ProbeForbidden: r".* is not a node: only nodes may form or join a cluster",
        SettingsDiffer: r".*it must be the same on every node\Z",
        CertificateUnusable: r".*certificate",
        HostUnknown: r".*DNS lookup of",
    }
)


def parse_connection_error(reason: str) -> NoReplicaReachable:
    """Classify why a connection has failed, or a list of such reasons for several URLs.

    The result is a ``ConnectionDenied`` if no retry can succeed until an operator acts.
    """
    cls, detail = _look_up(_CONNECTION_ERRORS, reason, NoReplicaReachable)
    return _with_detail(cls(reason), detail)


def public_class(error: BaseException) -> type[BaseException]:
    """Return the class of an error as the manual names it, instead of a subclass from here."""
    return next(
        each
        for each in type(error).__mro__
        if each.__module__ != __name__ and issubclass(each, BaseException)
    )


def _look_up[E](table: _Table[E], text: str, default: type[E]) -> tuple[type[E], str]:
    for pattern, cls in table:
        if match := pattern.match(text):
            return cls, "".join(match.groups(""))
    return default, ""


def _with_detail[E](error: E, detail: str) -> E:
    if isinstance(error, _Detailed):
        error.detail = detail
    return error
