"""The port for state machines: four methods, no inheritance, no imports needed.

A state machine is replicated by running the same commands in the same order on every replica, so
``apply`` must depend on nothing but the state, its arguments and its own code: no clock, no
randomness, no iteration over sets, no floats that could round differently. Time comes in as
``Stamp``. A command may recurse 900 frames deep on every replica, whatever called it there.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple, Protocol, runtime_checkable

from paxos.core.config import FEATURE_FIRST
from paxos.core.errors import PaxosError
from paxos.core.ids import Slot


class _Place(NamedTuple):
    slot: Slot
    position: int
    time: int


class Stamp(_Place):
    """Where and when a command is applied; equal on every replica.

    A tuple of the first three. Count durations by ``time``, compare dates with ``calendar``.

    Args:
        slot: See below.
        position: See below.
        time: See below.
        calendar: See below; ``time`` if it is left out.

    Attributes:
        slot: The log slot.
        position: Position of the command in the slot's batch, from 0.
        time: Replicated time in microseconds. It began as the time of day when the cluster was
            founded, runs as fast as real time, and never goes back, whatever is done to the nodes'
            clocks: for leases, retries and all durations.
        calendar: The time of day in microseconds since the Unix epoch, as most voters' clocks show
            it. It jumps, back too, when they are put right.
        feature: The cluster's feature level at this slot, from level 5 on; 1 below that.
        caller: The authenticated name of the client, in a cluster with ACLs from feature level 5
            on; otherwise empty.
    """

    calendar: int
    feature: int = FEATURE_FIRST
    caller: str = ""

    def __new__(cls, slot: Slot, position: int, time: int, calendar: int | None = None) -> Stamp:
        """Make one, for a test."""
        made = super().__new__(cls, slot, position, time)
        if calendar is not None:
            made.calendar = calendar
        return made

    def __getattr__(self, name: str) -> int:
        """Return the calendar where the log has none of its own."""
        if name == "calendar":
            return self.time
        raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")

    def moved_to(self, position: int) -> Stamp:
        """Return the stamp of another command of the same batch."""
        made = Stamp(self.slot, position, self.time)
        made.__dict__.update(self.__dict__)
        return made

    @property
    def has_calendar(self) -> bool:
        """Whether the log keeps a calendar of its own: every replica is of a release that knows."""
        return "calendar" in self.__dict__


class CommandFailed(PaxosError):
    """Raised by ``apply`` or ``query`` to refuse a command with a text for the client.

    The text must be deterministic: it is a result like any other. Any other exception counts as a
    failed command too, but only its class name is reported, because its text may differ from
    replica to replica.
    """


@runtime_checkable
class StateMachine(Protocol):
    """What the library asks of a user's class."""

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Change the state; return the result for the client. Raise CommandFailed to refuse."""

    def query(self, query: bytes) -> bytes:
        """Answer a question without changing the state. Raise CommandFailed to refuse.

        A program that holds the node may call it in a thread of its own, never beside another call.
        """

    def snapshot(self) -> Iterable[bytes]:
        """Return the whole state, as it is at this call, as chunks.

        The chunks are taken later, a few at a time, and commands are applied in between: those must
        not show in them. The call itself must be short, since nothing else runs meanwhile: keep
        references (a copy of a dictionary, whose values are replaced and never changed in place),
        and encode in the iterator, in chunks of some 64 KiB. More than one may be under way, and
        one may be dropped half way. ``restore`` may come in between, too.

        Equal states must give equal chunks, cut at the same places: an original and what was
        restored from it are compared byte by byte. A dictionary's own order will do, if ``restore``
        fills it in the order of the chunks; the order of a set will not.
        """

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the whole state by what ``snapshot`` of an equal machine returned.

        The chunks are read once and may come slowly; whatever is kept of them must be copied.
        """


@runtime_checkable
class Watchable(Protocol):
    """Optional: a state machine that can be watched."""

    def watch(self, query: bytes) -> bytes | None:
        """Answer ``query`` if there is something to tell, else return None to be asked again.

        Called after every applied batch while a client waits, so it must be cheap when there is
        nothing new. The answer must let the client ask for what comes next. Raise CommandFailed
        when it can never be answered (for example because the revision was compacted).
        """


@runtime_checkable
class Stirring(Protocol):
    """Optional: a watchable one that knows when no watch has news, however many wait."""

    def stirs(self) -> bool:
        """Return whether a watch that was answered by None may be answered otherwise now.

        Called after an applied batch while clients wait. If it is so, each watch is asked; so it is
        about the time since it was called last. Must be cheap.
        """


@runtime_checkable
class Timed(Protocol):
    """Optional: a state machine in which things happen by time alone, such as the end of a lease.

    It is asked from ``FEATURE_CALENDAR`` on, when every replica is of a release that does so.
    """

    def due(self) -> int | None:
        """Return the replicated time at which something happens next, or None. Must be cheap.

        It is compared with ``Stamp.time`` before each batch of commands.
        """

    def pass_time(self, at: Stamp) -> None:
        """Let happen what is due at ``at.time``; afterwards ``due`` must be later.

        Called before the commands of the first batch that is stamped so late. If clients send none,
        the leader proposes an empty one, up to a heartbeat interval after the time.
        """


class Need(NamedTuple):
    """One thing that a command or a query touches, as rights are granted for it.

    Attributes:
        right: ``read``, ``write``, ``lease``, ``submit``, ``claim`` or ``administer``.
        path: Where: segments between single slashes. A right counts there and below. Empty: in the
            whole machine. None: anywhere in it will do.
    """

    right: str
    path: str | None = ""


class Ownership(NamedTuple):
    """A requirement that the caller is ``owner`` or an administrator, from feature level 5 on.

    Attributes:
        owner: The ``Stamp.caller`` of the command that created the resource; may be empty.
        resource: Names the resource in the refusal, for example ``lease 7``.
        fallback: The permissions that are required instead if the resource has no owner.
    """

    owner: str
    resource: str
    fallback: tuple[Need, ...] = ()


@runtime_checkable
class Guarded(Protocol):
    """Optional: a state machine in whose parts rights can be granted.

    Without it, a command needs the right to ``write`` the whole machine, and a query or watch that
    to ``read`` it. Nothing is asked as long as a cluster has no rights.
    """

    def command_needs(self, command: bytes) -> Iterable[Need | Ownership]:
        """Return all that ``command`` could touch if it were applied now, whatever comes of it.

        Conditions are reads, and all branches count. Must not change the state. Raise CommandFailed
        for what is no command: it is refused so, and not applied.
        """

    def query_needs(self, query: bytes) -> Iterable[Need]:
        """Return all that the answer to a query or watch could show now."""


@runtime_checkable
class Batched(StateMachine, Protocol):
    """Optional: a state machine that applies commands cheaper together than one by one."""

    def apply_all(self, commands: Sequence[bytes], at: Stamp) -> Sequence[bytes | Exception]:
        """Do what ``apply`` would for each command in turn, and return what each gave or raised.

        ``at`` is the stamp of the first; the others are at the positions that follow. Only a
        MemoryError is raised. Where a subclass has an ``apply`` of its own, this is not called.
        """


def batched(machine: StateMachine) -> Batched | None:
    """Return a machine if its ``apply_all`` is about the same commands as its ``apply``."""
    own = next((each for each in type(machine).__mro__ if "apply" in vars(each)), object)
    return machine if "apply_all" in vars(own) and isinstance(machine, Batched) else None


def pass_time(machine: StateMachine, at: Stamp) -> None:
    """Let happen in a state machine what is due by itself at ``at``.

    For whoever runs one without a replica, before each command.
    """
    if isinstance(machine, Timed):
        due = machine.due()
        if due is not None and due <= at.time:
            machine.pass_time(at)


@runtime_checkable
class Numbered(Protocol):
    """Optional: a state machine that hands out numbers which rise: revisions, fencing tokens."""

    def skip_numbers(self, least: int) -> None:
        """Give no number below ``least`` from now on, nor one that was ever given.

        Called once, on one node, when a cluster is founded from a backup or from what is left of
        another: what came after the state is not in it, but clients may still hold its numbers. The
        machine's snapshot is taken afterwards, and every node begins with that. ``least`` is the
        time then, in microseconds since the Unix epoch: more than any machine counts in its life.
        """
