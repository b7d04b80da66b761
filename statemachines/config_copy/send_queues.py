"""All send queues of one edge: the dispatch of their requests, and their shared size limit.

``statemachines.common.send_format`` lists the requests.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Any, Final

from paxos.codec.packer import packer
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.fields import fail_malformed
from statemachines.common.send_format import (
    ID_BYTES,
    QUEUE_FULL_PREFIX,
    Action,
    Hold,
    Kind,
    Mark,
    QueueStatus,
    decode_request,
)
from statemachines.config_copy.rejections import Rejections
from statemachines.config_copy.send_queue import SendQueue, entry_size, fail_request

COMMAND_BYTES_MAX: Final = 2 * 1024 * 1024 - 1024
"""The size limit of a command. With its wrapper, it fits a cluster's default limit."""

QUEUES_MAX: Final = 256
"""The limit on the number of state machine names. Each queue has a task and a watch."""

_MACHINE_NAME_LENGTH_MAX = 255


class SendQueues:
    """The queues by the name of their state machine. They are part of the edge's replicated state.

    Pending commands and rejections are never evicted: a ``SEND`` is refused if they would exceed
    the limit. That includes the settled commands that the cluster has lost.
    Other settled commands use the space that is left.
    """

    def __init__(self) -> None:
        self._queues: dict[str, SendQueue] = {}
        # Both come from ``START_RUN``, which each process applies before its first ``SEND``.
        # It repeats that when its disk allows another limit, which is 0 on a nearly full one.
        self._run_id = b""
        self._bytes_max = 0

    @property
    def is_unused(self) -> bool:
        """Whether a snapshot needs no record of the queues."""
        return not self._run_id

    @property
    def fill(self) -> float:
        """The fraction of the limit that cannot be freed by eviction, up to 1."""
        queues = self._queues.values()
        used = sum(q.pending_bytes + q.rejections.size + q.missing_bytes for q in queues)
        return min(1.0, used / self._bytes_max) if self._bytes_max else float(not self.is_unused)

    @property
    def by_machine(self) -> Mapping[str, SendQueue]:
        """The queues, for reading only."""
        return self._queues

    def _queue(self, machine: str) -> SendQueue:
        if machine not in self._queues:
            names = ", ".join(self._queues) or "none"
            fail_request(
                f"nothing was sent to {machine!r} at this edge; it has queues for: {names}"
            )
        return self._queues[machine]

    def _rejections(self, machine: str) -> Rejections:
        return self._queues[machine].rejections if machine in self._queues else Rejections()

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply a command."""
        result: object = None
        match decode_request(command):
            case Kind.SEND, str(machine), bytes(data):
                result = self._send(machine, data, at)
            case Kind.SETTLE, str(machine), int(first), tuple(outcomes):
                self._queue(machine).settle(first, outcomes, at)
                self._free_space()
            case Kind.START_RUN, bytes(run_id), int(bytes_max) if len(run_id) == ID_BYTES:
                self._run_id, self._bytes_max = run_id, bytes_max
            case Kind.DISMISS, str(machine), None | tuple() as numbers:
                result = self._rejections(machine).dismiss(numbers)
            case Kind.DECIDE, str(machine), Action.RESEND | Action.SKIP as action:
                self._queue(machine).decide(action)
            case Kind.DECIDE_CHANGE, str(
                machine
            ), Action.ACCEPT | Action.ACCEPT_ALL | Action.SKIP as action:
                self._queue(machine).decide_change(action)
            case Kind.HOLD, str(machine), None | (str(), str(), str()) as hold:
                self._queue(machine).set_hold(None if hold is None else Hold(*hold))
            case Kind.RESUME, str(machine), tuple(mark), bytes(queue_id):
                self._queue(machine).resume(Mark(*mark), queue_id)
            case Kind.REJOIN, str(machine), tuple(mark):
                self._queue(machine).rejoin(Mark(*mark))
            case Kind.SET_ASIDE, str(machine):
                self._queue(machine).set_aside(at)
            case _:
                fail_malformed("not a command of a send queue")
        return packer.pack(result)

    def _send(self, machine: str, command: bytes, at: Stamp) -> tuple[int, bytes]:
        if not self._run_id:
            fail_request("the edge has not started a run")
        if len(command) > COMMAND_BYTES_MAX:
            fail_request(
                f"a command may have {COMMAND_BYTES_MAX} bytes, not {len(command)}; split it"
            )
        if not self._bytes_max:
            raise CommandFailed(
                f"{QUEUE_FULL_PREFIX}: its disk has only the space left that the upload needs. Free"
                " some space, but keep the edge's directory, which holds the pending commands"
            )
        if entry_size(command) > self._bytes_max:
            fail_request(
                f"a command of {len(command)} bytes cannot fit queue_size, {self._bytes_max}"
            )
        pending = sum(queue.pending_bytes for queue in self._queues.values())
        rejected = sum(queue.rejections.size for queue in self._queues.values())
        room = self._bytes_max - pending - rejected - entry_size(command)
        self._protect_missing(room)
        if room < 0:
            raise CommandFailed(
                f"{QUEUE_FULL_PREFIX}: pending commands take {pending} of its {self._bytes_max}"
                f" bytes, and rejections {rejected}. Retry when the site has uploaded some, dismiss"
                " the rejections, or raise queue_size (--queue-size)"
            )
        if machine not in self._queues:
            if not 0 < len(machine) <= _MACHINE_NAME_LENGTH_MAX:
                fail_request(f"{machine!r} is not the name of a state machine")
            if len(self._queues) >= QUEUES_MAX:
                fail_request(
                    f"an edge can send to {QUEUES_MAX} state machines, and {machine!r} is new"
                )
            self._queues[machine] = SendQueue(self._run_id)
        receipt = self._queues[machine].append(command, self._run_id, at)
        self._free_space()
        return receipt

    def _protect_missing(self, room: int) -> None:
        """Refuse a command that leaves too little ``room`` for those that the cluster has lost."""
        sizes = {name: each.missing_bytes for name, each in self._queues.items() if each.missing}
        if sizes and (size := sum(sizes.values())) > room:
            names = ", ".join(sizes)
            raise CommandFailed(
                f"{QUEUE_FULL_PREFIX}: {size} of its {self._bytes_max} bytes hold the only copy of"
                f" confirmed commands for {names}, which the cluster has lost. Run `paxos edge"
                " queue` at the site to see them, and add --resend to upload them again"
            )

    def _free_space(self) -> None:
        """Evict settled commands until everything fits the limit, or none may be evicted."""
        excess = sum(each.size for each in self._queues.values()) - self._bytes_max
        for queue in self._queues.values() if self._bytes_max and excess > 0 else ():
            missing, size = queue.missing, queue.size
            while queue.size > size - excess:
                if not queue.drop_oldest(missing.start - 1 if missing else None):
                    break
            excess -= size - queue.size

    def query(self, query: bytes) -> bytes:
        """Run a query."""
        result: object
        match decode_request(query):
            case (Kind.STATUS,):
                result = self.status()
            case Kind.REJECTIONS, str(machine), int(after):
                result = self._rejections(machine).page(after)
            case Kind.HEAD, str(machine):
                result = self._queue(machine).head()
            case Kind.FIND_CHANGE, str(machine), int(first), tuple(outcomes):
                result = self._queue(machine).find_change(first, outcomes)
            case Kind.COMPARE, str(machine), tuple(mark):
                result = self._queue(machine).compare(Mark(*mark))
            case _:
                fail_malformed("not a query of a send queue")
        return packer.pack(result)

    def status(self) -> list[QueueStatus]:
        """Return the summary of each queue."""
        return [queue.status(machine) for machine, queue in self._queues.items()]

    def watch(self, query: bytes) -> bytes | None:
        """Poll a watch."""
        event: object
        match decode_request(query):
            case Kind.OUTCOME, str(machine), int(number), bytes(digest):
                event = self._queue(machine).outcome(number, digest)
            case Kind.BATCH, str(machine), int(bytes_max):
                queue = self._queue(machine)
                batch = [] if queue.rejections.is_full else queue.batch(bytes_max)
                event = (queue.head(), batch) if batch else None
            case Kind.MACHINES, int(known_count):
                event = list(self._queues) if len(self._queues) > known_count else None
            case Kind.DECISION, str(machine):
                event = self._queue(machine).is_decided or None
            case Kind.ROOM, str(machine):
                event = not self._queue(machine).rejections.is_full or None
            case _:
                fail_malformed("not a watch of a send queue")
        return None if event is None else packer.pack(event)

    def records(self) -> Iterator[tuple[Any, ...]]:
        """Capture the queues as snapshot records."""
        queues = [chain([(machine,)], queue.records()) for machine, queue in self._queues.items()]
        return chain([(self._run_id, self._bytes_max)], *queues)

    @classmethod
    def from_records(cls, records: Iterator[tuple[Any, ...]]) -> SendQueues:
        """Rebuild the queues from the output of ``records``."""
        queues = cls()
        queues._run_id, queues._bytes_max = next(records)
        for (machine,) in records:
            queues._queues[machine] = SendQueue.from_records(records)
        return queues
