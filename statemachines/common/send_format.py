"""The requests for an edge's send queues, and the values that they carry.

An edge has one queue for each state machine of the cluster, in which commands wait as opaque bytes.
A request goes to the edge's own state machine. It is ``PREFIX`` and a msgpack array of its kind and
its fields. No request of the configuration store starts with that byte.

Requests of programs and operators::

    SEND (a command), machine, command           -> number, digest
    DISMISS (a command), machine, numbers or nil -> how many rejections were removed
    DECIDE (a command), machine, action          -> nil
    DECIDE_CHANGE (a command), machine, action   -> nil; from feature level 11 on
    STATUS (a query)                             -> a QueueStatus for each machine
    REJECTIONS (a query), machine, after         -> the next page of StoredRejection
    OUTCOME (a watch), machine, number, digest   -> Verdict, data

Requests of the edge itself, which ``statemachines.config_copy.send_queue`` explains::

    START_RUN (a command), run ID, size limit                 -> nil
    SETTLE (a command), machine, first number, outcomes       -> nil
    HOLD (a command), machine, Hold or nil                    -> nil
    RESUME (a command), machine, Mark, new queue ID           -> nil
    SET_ASIDE (a command), machine                            -> nil
    REJOIN (a command), machine, Mark of the former ID        -> nil
    HEAD (a query), machine                                   -> Head
    COMPARE (a query), machine, Mark                          -> Hold or nil
    FIND_CHANGE (a query), machine, first number, outcomes    -> ChangedResult or nil
    MACHINES (a watch), count                                 -> the names, once there are more
    BATCH (a watch), machine, size limit                      -> Head, an Upload for each command
    DECISION (a watch), machine                               -> true, once an operator has decided
    ROOM (a watch), machine                                   -> true, if it can keep rejections
"""

from __future__ import annotations

from enum import IntEnum, StrEnum
from typing import Any, Final, NamedTuple

from msgpack import UnpackException, unpackb

from paxos.codec.packer import packer
from statemachines.common.fields import fail_malformed

EDGE_MACHINE: Final = "config"
"""The name of the only state machine that an edge runs."""

PREFIX: Final = b"\xc1"

ID_BYTES: Final = 12
"""The length of the random ID of a queue, or of one run of an edge's process."""

BATCH_COMMANDS_MAX: Final = 4000
"""The most commands in one upload. It is below a session's limit on requests in flight."""

QUEUE_FULL_PREFIX: Final = "the edge's send queue is full"
ERROR_PREFIX: Final = "send queue: "
"""The start of every other error of a send queue. It tells an edge from a replica."""


class Kind(IntEnum):
    """The kinds of requests. Logs store these numbers."""

    SEND = 1
    DISMISS = 2
    DECIDE = 3
    START_RUN = 4
    SETTLE = 5
    HOLD = 6
    RESUME = 7
    SET_ASIDE = 8
    REJOIN = 9
    DECIDE_CHANGE = 10
    STATUS = 20
    REJECTIONS = 21
    HEAD = 22
    COMPARE = 23
    FIND_CHANGE = 24
    OUTCOME = 40
    MACHINES = 41
    BATCH = 42
    DECISION = 43
    ROOM = 44


class Verdict(IntEnum):
    """What became of a command. An *outcome* is a verdict and the data that it describes."""

    APPLIED = 0
    """The data is the result."""
    RESULT_NOT_KEPT = 1
    """The command was applied. There is no data."""
    REJECTED = 2
    """The data is the error text."""
    UNKNOWN = 3
    """The command is no longer pending, and this edge has no outcome. The data says why."""


Outcome = tuple[int, bytes]


class HoldCause(StrEnum):
    """Why a queue does not advance although the cluster is reachable."""

    UNKNOWN_COMMAND = "unknown_command"
    DENIED = "denied"
    QUOTA = "quota"
    TOO_LARGE = "too_large"
    UNSUPPORTED = "unsupported"
    """The cluster has no such typed state machine."""
    OUTDATED = "outdated"
    """The cluster is below feature level 10."""
    REJECTIONS = "rejections"
    """The edge cannot keep more rejections."""
    DISAGREEMENT = "disagreement"
    """The cluster holds its state machines, because its replicas disagree on a result."""
    RESTORED = "restored"
    COPIED = "copied"
    CHANGED = "changed"
    """A resent command has another outcome than the one that the site was given."""


HISTORY_CONFLICTS: Final = (HoldCause.RESTORED, HoldCause.COPIED)
"""The causes for which the queue and its mark disagree."""


class Action(StrEnum):
    """What an operator can decide about a held queue."""

    RESEND = "resend"
    SKIP = "skip"
    ACCEPT = "accept"
    ACCEPT_ALL = "accept-all"


class Hold(NamedTuple):
    """A ``HoldCause``, its description, and what an operator's decision about it applies to.

    ``name`` is the wire name of the held command. For a conflict, it identifies the lost commands.
    For a changed result, it quotes the command and both outcomes. ``why`` must not, because it
    appears in logs and at the monitoring endpoints.
    """

    cause: str
    why: str
    name: str = ""


class Mark(NamedTuple):
    """How far the cluster has processed one queue.

    Attributes:
        number: The number of the last command that it applied or rejected, or 0.
        digest: That command's digest, which covers every earlier one. Empty if there is none.
        runs: For the latest runs of the edge, the run's ID and the number after the last
            processed command of the run before it.
    """

    number: int = 0
    digest: bytes = b""
    runs: tuple[tuple[bytes, int], ...] = ()


class Head(NamedTuple):
    """The position of a queue.

    Attributes:
        queue_id: The name of its mark in the cluster.
        settled: The number of the last command that is no longer pending.
        digest: The digest that the mark must have before the next command.
        last: The number of the last command that was sent.
        hold: The fields of its ``Hold``, or None.
        is_decided: Whether an operator has decided about that hold.
        former_id: The ID that the queue had before it was found to be a copy, or empty.
        settled_max: The highest value that ``settled`` has had. Commands up to it are resent.
    """

    queue_id: bytes
    settled: int
    digest: bytes
    last: int
    hold: tuple[str, str, str] | None
    is_decided: bool
    former_id: bytes
    settled_max: int


class ChangedResult(NamedTuple):
    """A resent command whose outcome has changed, and the outcome that the site was given."""

    number: int
    command: bytes
    first_outcome: Outcome


class Upload(NamedTuple):
    """A pending command. If ``refusal`` is not empty, the cluster only records that rejection."""

    number: int
    digest: bytes
    run_id: bytes
    command: bytes
    refusal: str


class StoredRejection(NamedTuple):
    """A command that is kept until it is dismissed. ``time`` is in Unix microseconds."""

    number: int
    time: int
    command: bytes
    verdict: int
    reason: str


class QueueStatus(NamedTuple):
    """The summary of one queue. ``oldest_time`` is in Unix microseconds, or None if it is empty."""

    machine: str
    pending: int
    pending_bytes: int
    oldest_time: int | None
    rejected: int
    hold: tuple[str, str, str] | None

    def fields(self, now: float) -> dict[str, Any]:
        """Return the summary as JSON, at a Unix time. Scripts rely on the names."""
        age_s = None if self.oldest_time is None else max(0.0, now - self.oldest_time / 1e6)
        return {
            "machine": self.machine,
            "pending": self.pending,
            "pending_bytes": self.pending_bytes,
            "oldest_s": age_s,
            "rejected": self.rejected,
            "hold": self.hold and {"cause": self.hold[0], "why": self.hold[1]},
        }


def encode_request(kind: Kind, *fields: object) -> bytes:
    """Encode a command, query or watch."""
    return PREFIX + packer.pack((int(kind), *fields))


def has_kind(request: bytes, kind: Kind) -> bool:
    """Return whether a request is of this kind, without decoding it."""
    return request.startswith(PREFIX) and request[2:3] == bytes([kind])  # after the length


def decode_request(data: bytes) -> tuple[Any, ...]:
    """Return the kind and the fields of a request, or raise ``CommandFailed``."""
    try:
        fields = decode_response(data[len(PREFIX) :])
    except UnpackException, ValueError, TypeError, OverflowError, RecursionError:
        fields = None
    if type(fields) is not tuple or not fields or type(fields[0]) is not int:
        fail_malformed("not a request for a send queue")
    return fields


def decode_status(data: bytes) -> list[QueueStatus]:
    """Decode the response to ``Kind.STATUS``."""
    return [QueueStatus(*row) for row in decode_response(data)]


def decode_response(data: bytes) -> Any:
    """Decode a response to plain tuples."""
    return unpackb(
        data, use_list=False, max_array_len=4 * BATCH_COMMANDS_MAX, max_map_len=0, max_ext_len=0
    )
