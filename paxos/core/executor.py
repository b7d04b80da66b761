"""The executor: runs decided values on the state machines, in slot order, each exactly once.

It owns ``applied_through``, replicated time and the calendar, the session table and what is counted
over all that was applied, and is the only place that decodes a command. It guards invariants 5 (no
gap), 6 (equal state at equal slots) and 9 (exactly once). It never knows who leads, when a snapshot
is due or where one goes, and it never lets a state machine's exception out: what fails, fails the
same way on every replica.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from hashlib import blake2b
from itertools import chain, groupby, repeat
from operator import attrgetter, itemgetter
from typing import NoReturn, cast

from paxos.core.acl import ACCESS, Did, NotAllowed, no_rights, plain
from paxos.core.authorizer import Authorizer
from paxos.core.config import FEATURE_FIRST, FEATURE_OWNERS, Governing
from paxos.core.divergence.recent_results import RecentResults
from paxos.core.errors import ConfigurationInvalid, InvariantBroken, ensure
from paxos.core.ids import RequestNumber, SessionId, Slot
from paxos.core.messages import Malformed, OpenSession, Proved, Result, Status, Submit
from paxos.core.replicated_clock import Moment
from paxos.core.sessions import Session, SessionTable
from paxos.core.snapshot import SESSIONS, Snapshot, SnapshotHead, SnapshotPart
from paxos.core.state_machine import (
    CommandFailed,
    Stamp,
    StateMachine,
    Stirring,
    Timed,
    Watchable,
    batched,
)
from paxos.core.value import Value

Submissions = Iterable[Submit | OpenSession | Malformed | Proved]

Unpack = Callable[[bytes], Submissions]
"""Decodes a batch into submissions. Injected, because the core knows no encoding."""


Note = Callable[[str, Slot, Exception], None]
"""Is told what a state machine raised beside CommandFailed: its name, the slot, the exception."""

Apply = Callable[[bytes, Stamp], object]
"""A state machine's ``apply``: it should return bytes, but is somebody else's code."""

# A tuple's own constructor: these two are made for every command.
_new_stamp: Callable[[tuple[int, int, int]], Stamp] = partial(tuple.__new__, Stamp)
_new_result: Callable[[tuple[int, int, int, bytes]], Result] = partial(tuple.__new__, Result)

# Looked up once: a member of an enumeration costs as much to find as a small call.
_DONE, _FAILED = Status.DONE, Status.FAILED


@dataclass(slots=True)
class Applied:
    """What executing one value gave, for the clients: results by session, and sessions by nonce.

    Where the log says who sent a submission, its results are in ``of_names``: for that name alone.
    """

    results: dict[SessionId, list[Result]] = field(default_factory=dict)
    opened: list[tuple[int, SessionId]] = field(default_factory=list)
    of_names: dict[tuple[SessionId, str], list[Result]] | None = None

    def of(self, session: SessionId, name: str) -> list[Result]:
        """Return where results go for a session that a name used, or nobody."""
        if not name:
            return self.results.setdefault(session, [])
        if self.of_names is None:
            self.of_names = {}
        return self.of_names.setdefault((session, name), [])


NOTHING_APPLIED = Applied()

RECURSION_ROOM = 899
"""Frames that may be on the stack from ``Executor.apply`` on: its own few, and a command's.

A command's result depends on how many are left for it, which no release may change: whoever puts
a call more or less between the two must add or take one here.
"""

SLOT_OVERHEAD_BYTES = 64
"""What a slot counts for in ``log_bytes`` beside its value. Replicated: never change it."""

RESULTS_WINDOW_SLOTS = 65_536
"""For so many slots back, at least, it is known which results had been given by then."""

ANY_SIZE = sys.maxsize
"""A bound that no state reaches."""

_FOUNDED_WITH = (
    "every node runs the state machines that the cluster was founded with; to add one, found a new"
    " cluster from a backup, with `paxos restore --like`"
)

_RESULTS_BYTES = 8  # of a results digest that the window keeps per slot
_data_of = itemgetter(3)  # of a Result
_BYTES_ONLY = {bytes}


class Executor:
    """The state machines of one node, and where in the log they are.

    Args:
        machines: State machines by the name that commands carry. Must be equal on every node.
        unpack: Decodes a batch.
        sessions_max: See ``Limits``.
        session_requests_max: See ``Limits``.

    Attributes:
        note: Assign to it to hear of a state machine's mistakes, and of who was not allowed what.
            It changes nothing.
        rights: Who may do what.
    """

    def __init__(
        self,
        machines: Mapping[str, StateMachine],
        unpack: Unpack,
        sessions_max: int,
        session_requests_max: int,
    ) -> None:
        self.note: Note = _note_nothing
        ensure(SESSIONS not in machines, "a state machine needs a name")
        ensure(ACCESS not in machines, f"no state machine can be named {ACCESS}")
        self._machines = dict(sorted(machines.items()))
        self._watchable = {n: m for n, m in self._machines.items() if isinstance(m, Watchable)}
        self._batched = {n: batched(m) for n, m in self._machines.items()}
        self._stirring = {n: m for n, m in self._machines.items() if isinstance(m, Stirring)}
        self._timed = {n: m for n, m in self._machines.items() if isinstance(m, Timed)}
        self._unpack = unpack
        self._session_requests_max = session_requests_max
        self._sessions = SessionTable(sessions_max)
        self._authorizer = Authorizer(self._machines, self._sessions)
        self.rights = self._authorizer.rights
        self.rights.feature = FEATURE_FIRST
        self._applied_through: Slot = 0
        self._moment = Moment(0, 0)  # replicated time, which never goes back, and the calendar
        self._has_calendar = False  # a stamp of two parts was applied
        self._log_bytes = 0  # of everything applied
        self._results_digest = b""  # of every result given
        self._recent = RecentResults()
        # The beginning of that, as it was after each slot above ``_window_after``.
        self._window_after: Slot = 0
        self._window = bytearray()
        self._digest = (-1, b"")  # the last digest and the slot it was taken at

    @property
    def applied_through(self) -> Slot:
        """The state reflects exactly the slots up to and including this one."""
        return self._applied_through

    @property
    def time(self) -> int:
        """Replicated time in microseconds: the highest stamp applied so far."""
        return self._moment.time

    @property
    def moment(self) -> Moment:
        """Replicated time, and what the calendar showed then."""
        return self._moment

    @property
    def due(self) -> int | None:
        """The replicated time at which something happens next without a command, if known."""
        first: int | None = None
        for machine in self._timed.values() if self._has_calendar else ():
            try:
                due = machine.due()
                if due is not None and (first is None or due < first):
                    first = due
            except MemoryError:
                raise
            except Exception:  # noqa: BLE001, S112 - told of with every batch
                continue
        return first

    @property
    def sessions(self) -> int:
        """How many sessions the table holds."""
        return len(self._sessions)

    def session(self, session_id: SessionId) -> tuple[Session | None, bool]:
        """Return a session, to look at, and whether there ever was one of that id."""
        return self._sessions.look(session_id)

    @property
    def log_bytes(self) -> int:
        """Size of all values applied so far, ``SLOT_OVERHEAD_BYTES`` for each slot included."""
        return self._log_bytes

    @property
    def results_digest(self) -> bytes:
        """Digest of every result so far: each batch's chained to all before. Empty for none."""
        return self._results_digest

    def results_digest_at(self, slot: Slot) -> bytes | None:
        """Return the beginning of what ``results_digest`` was after ``slot``, if still known.

        That is for the last ``RESULTS_WINDOW_SLOTS`` slots, unless a snapshot was restored since.
        """
        at = (slot - self._window_after - 1) * _RESULTS_BYTES
        if not 0 <= at < len(self._window):
            return None
        return bytes(self._window[at : at + _RESULTS_BYTES])

    def submissions_in(self, value: Value) -> Submissions:
        """Return what a value is made of."""
        return self._unpack(value.commands)

    def recent_results_at(self, slot: Slot) -> list[bytes]:
        """Return what the commands of a slot gave, as ``chain_results`` puts it, if still known."""
        return self._recent.beginning_with(b"%d [" % slot)

    def apply(self, slot: Slot, value: Value, feature: int = FEATURE_FIRST) -> Applied:
        """Apply one decided value. Slots must come in order, each once.

        Args:
            slot: The next slot.
            value: Its value.
            feature: The feature level of the configuration that governs ``slot``. It selects the
                rules, so that they change at the same slot on every replica and in every replay.
        """
        if slot != self._applied_through + 1:
            raise InvariantBroken(f"slot {slot} after {self._applied_through}")
        self._applied_through = slot
        self.rights.feature = feature
        self._log_bytes += value.size + SLOT_OVERHEAD_BYTES
        applied = NOTHING_APPLIED
        if value.stamp is not None:
            self._advance(value.stamp, value.calendar)
            limit = even_recursion_limit()
            try:
                if self._timed and self._has_calendar:
                    self._pass_time(slot)
                applied = self._apply_batch(slot, value)
            finally:
                sys.setrecursionlimit(limit)
            self._results_digest = chain_results(self._results_digest, slot, applied, self._recent)
        elif value.commands:
            self._note_changer(slot, value)
        self._note_results()
        return applied

    def _note_changer(self, slot: Slot, value: Value) -> None:
        """Remember who asked for a change of the configuration: nothing else says it by name."""
        assert value.change is not None
        by = value.commands.decode(errors="replace")
        what = f"change members to configuration {value.change.configuration.version}"
        self.rights.did.append(Did(slot, self._moment.calendar, by, what))

    def _advance(self, stamp: int, calendar: int | None) -> None:
        time = max(self._moment.time, stamp)
        if calendar is None:
            self._moment = Moment(time, time)
        else:
            # The calendar's lead is what was stamped, also where time had got further already.
            self._moment = Moment(time, time + calendar - stamp)
            self._has_calendar = True

    def _note_results(self) -> None:
        self._window += self._results_digest[:_RESULTS_BYTES].ljust(_RESULTS_BYTES, b"\0")
        if len(self._window) >= 2 * RESULTS_WINDOW_SLOTS * _RESULTS_BYTES:
            self._window_after += RESULTS_WINDOW_SLOTS
            del self._window[: RESULTS_WINDOW_SLOTS * _RESULTS_BYTES]

    def _pass_time(self, slot: Slot) -> None:
        """Let happen what is due in the state machines, before the commands of ``slot``."""
        time = self._moment.time
        for name, machine in self._timed.items():
            try:
                due = machine.due()
                if due is not None and due <= time:
                    machine.pass_time(self._stamp(0))
            except MemoryError:
                raise
            except Exception as error:  # noqa: BLE001 - its code is alike on every replica
                self.note(name, slot, error)

    def _stamp(self, position: int) -> Stamp:
        """Return the stamp for a position in the slot that is being applied."""
        time, calendar = self._moment
        at = _new_stamp((self._applied_through, position, time))
        if self._has_calendar:
            at.calendar = calendar
        if self.rights.feature >= FEATURE_OWNERS:
            at.feature = self.rights.feature
        return at

    def _apply_batch(self, slot: Slot, value: Value) -> Applied:
        applied = Applied()
        position, name = 0, ""
        for submission in self._unpack(value.commands):
            if isinstance(submission, Submit):
                position = self._apply_submit(submission, position, applied, name)
            elif isinstance(submission, OpenSession):
                applied.opened.append((submission.nonce, self._authorizer.open_session(name)))
            elif isinstance(submission, Proved):
                name = submission.name
                continue
            else:
                failed = Result(submission.first, Status.REFUSED, slot, b"malformed submission")
                applied.of(submission.session, name).append(failed)
            name = ""
        return applied

    def query(self, machine: str, query: bytes, name: str = "") -> tuple[Status, bytes]:
        """Ask a state machine, for ``name``. An exception of its code is a FAILED answer."""
        if machine not in self._machines and not (machine == ACCESS and name):
            return Status.FAILED, self._unknown_machine(machine)
        try:
            if machine == ACCESS:
                return Status.DONE, self.rights.query(name, query)
            if self.rights.grants:
                self._authorizer.check_query(name, machine, query)
            return Status.DONE, only_bytes(self._machines[machine].query(query))
        except MemoryError:
            raise
        except Exception as error:  # noqa: BLE001 - the result, alike on every replica
            return Status.FAILED, self._failure(machine, error)

    def quiet(self) -> set[str]:
        """Return the machines of which no watch has news since this was asked last."""
        return {name for name, machine in self._stirring.items() if not machine.stirs()}

    def watch(
        self, machine: str, query: bytes, name: str = "", *, is_new: bool = True
    ) -> tuple[Status, bytes] | None:
        """Ask a state machine whether there is something to tell ``name``; None means not yet.

        Judged is every answer, and what ``is_new``: the watch, or the rights.
        """
        if machine not in self._machines:
            return Status.FAILED, self._unknown_machine(machine)
        watched = self._watchable.get(machine)
        if watched is None:
            return Status.FAILED, f"state machine {machine!r} cannot be watched".encode()
        try:
            if is_new and self.rights.grants:
                self._authorizer.check_query(name, machine, query)
            answer = watched.watch(query)
            if answer is not None and not is_new and self.rights.grants:
                self._authorizer.check_query(name, machine, query)
            return None if answer is None else (Status.DONE, only_bytes(answer))
        except MemoryError:
            raise
        except Exception as error:  # noqa: BLE001 - the result, alike on every replica
            return Status.FAILED, self._failure(machine, error)

    def snapshot(self, governing: tuple[Governing, ...]) -> Snapshot:
        """Return a snapshot at ``applied_through``, whose parts are of this moment.

        They may be read later, a little at a time, and once; only those of the latest snapshot.

        Args:
            governing: What governs the slots above; see ``Configurations.governing``.
        """
        time, calendar = self._moment
        head = SnapshotHead(
            self._applied_through,
            time,
            self._log_bytes,
            self._results_digest,
            governing,
            calendar if self._has_calendar else None,
        )
        sections = [(SESSIONS, iter(self._sessions.capture()))]
        if self.rights.grants:
            sections.append((ACCESS, self.rights.capture(self._sessions.owners())))
        sections += [(name, _chunks(machine)) for name, machine in self._machines.items()]

        def parts() -> Iterator[SnapshotPart]:
            for section, chunks in sections:
                for chunk in chunks:
                    yield SnapshotPart(section, chunk)

        return Snapshot(head, parts)

    def release_snapshot(self) -> None:
        """The latest snapshot will not be read to its end: keep nothing more for it."""
        self._sessions.release()

    def restore(self, snapshot: Snapshot) -> bool:
        """Replace the whole state by what ``snapshot`` of an equal executor gave.

        Returns:
            False, and nothing has changed, if it has a head and no state (a node that runs no state
            machine made it).

        Raises:
            ConfigurationInvalid: It is of other state machines. The state is spoilt.
            InvariantBroken: It is no snapshot of an executor. The state is spoilt.
        """
        parts = iter(snapshot.parts())
        first = next(parts, None)
        if first is None:
            return False
        head = snapshot.head
        missing = {SESSIONS: None, ACCESS: None, **dict.fromkeys(self._machines)}
        for section, of_section in groupby(chain((first,), parts), key=attrgetter("section")):
            if section not in (SESSIONS, ACCESS) and section not in self._machines:
                raise ConfigurationInvalid(
                    f"the snapshot at slot {head.through} holds state of {section!r}, which this"
                    f" node does not run (it runs: {', '.join(self._machines) or 'nothing'}):"
                    f" {_FOUNDED_WITH}"
                )
            text = f"the snapshot at slot {head.through} holds {section!r} twice"
            ensure(section in missing, text)
            del missing[section]
            self._restore_section(section, (part.chunk for part in of_section))
        ensure(SESSIONS not in missing, f"the snapshot at slot {head.through} has no sessions")
        for name in missing:
            self._restore_nothing(name, head.through)
        self._applied_through = head.through
        self.rights.feature = min(
            (each.configuration.feature for each in head.governing), default=FEATURE_FIRST
        )
        self._has_calendar = head.calendar is not None
        self._moment = Moment(head.time, head.time if head.calendar is None else head.calendar)
        self._log_bytes, self._results_digest = head.log_bytes, head.results_digest
        self._window_after, self._window = head.through - 1, bytearray()
        self._recent = RecentResults()
        self._note_results()
        return True

    def _restore_nothing(self, name: str, through: Slot) -> None:
        """Restore a machine whose state was no chunks at all, or that was not there.

        Where a machine tells the two apart the node stops here. It must not begin with an empty
        machine by itself: commands that others refused would be applied, or the other way round.
        """
        try:
            self._restore_section(name, ())
        except MemoryError:
            raise
        except Exception as error:
            raise ConfigurationInvalid(
                f"the snapshot at slot {through} holds no state of {name!r}, which this node runs:"
                f" {_FOUNDED_WITH}"
            ) from error

    def _restore_section(self, section: str, chunks: Iterable[bytes]) -> None:
        if section == ACCESS:
            self._sessions.give(self.rights.restore(chunks))
            return
        restored = self._sessions if section == SESSIONS else self._machines[section]
        restored.restore(chunks)

    def digest(self, bytes_max: int = ANY_SIZE) -> bytes:
        """Return a digest of the whole replicated state at ``applied_through``.

        Equal slots give equal digests on every replica. Reads the whole state: not for hot paths.

        Args:
            bytes_max: A larger state is not read much further than so, and has an empty digest. So
                has one whose snapshot fails.
        """
        slot, digest = self._digest
        if slot != self._applied_through:
            digest = self._take_digest(bytes_max)
            if digest:
                self._digest = (self._applied_through, digest)
        return digest

    def _take_digest(self, bytes_max: int) -> bytes:
        total, room = blake2b(digest_size=16), bytes_max
        time, calendar = self._moment
        told = f"{self._applied_through} {time}"
        total.update((f"{told} {calendar}" if self._has_calendar else told).encode())
        for chunk in self._sessions.chunks():
            room -= len(chunk)
            if room < 0:
                return b""
            total.update(chunk)
        if self.rights.grants:
            total.update(b"".join(self.rights.capture(self._sessions.owners())))
        for name, machine in self._machines.items():
            # Not the chunks' borders: how a state is cut is not part of the state.
            part = blake2b(digest_size=16)
            try:
                for chunk in machine.snapshot():
                    room -= len(chunk)
                    if room < 0:
                        return b""
                    part.update(chunk)
            except MemoryError:
                raise
            except Exception as error:  # noqa: BLE001 - a status must not end the node
                self.note(name, self._applied_through, error)
                return b""
            total.update(name.encode() + b"\0" + part.digest())
        return total.digest()

    def _apply_submit(self, submit: Submit, position: int, applied: Applied, name: str) -> int:
        slot, session_id = self._applied_through, submit.session
        out = applied.of(session_id, name) if name else applied.results.setdefault(session_id, [])
        # Without a grant everything is allowed, and nothing is asked.
        authorizer = self._authorizer if self.rights.grants else None
        if authorizer is None:
            session = self._sessions.use(session_id)
        else:
            session = authorizer.session_of(session_id, name)
        if session is None:
            status, why = self._no_session(session_id, name)
            numbers = range(submit.first, submit.first + len(submit.commands))
            out.extend(Result(n, status, slot, why) for n in numbers)
            return position
        session.acknowledge(submit.acked_through)
        acked_through, results = session.acked_through, session.results
        highest = acked_through + self._session_requests_max
        if authorizer is None and len(submit.commands) > 1:
            made = self._apply_together(submit, session, highest, position)
            if made:
                out.extend(made)
                return position + len(made)
        apply, (time, calendar) = self._apply_of(submit.machine, name), self._moment
        has_calendar, feature = self._has_calendar, self.rights.feature
        for request, command in enumerate(submit.commands, submit.first):
            if request <= acked_through:
                continue
            result = results.get(request)
            if result is None:
                if request > highest:
                    out.append(Result(request, Status.REFUSED, slot, b"too many requests open"))
                    continue
                # What goes wrong in a command is its result, alike on every replica.
                try:
                    if authorizer is not None:
                        authorizer.check_command(name, submit.machine, command)
                    at = _new_stamp((slot, position, time))
                    if has_calendar:
                        at.calendar = calendar
                    if feature >= FEATURE_OWNERS:
                        at.feature = feature
                        if authorizer is not None:
                            at.caller = plain(name)
                    given = apply(command, at)
                    data = given if isinstance(given, bytes) else refuse_result(given)
                    status = _DONE
                except MemoryError:
                    # Not the command's doing and not alike everywhere: this node must stop.
                    raise
                except Exception as error:  # noqa: BLE001 - the result, alike on every replica
                    status, data = _FAILED, self._failure(submit.machine, error)
                result = results[request] = _new_result((request, status, slot, data))
                position += 1
            out.append(result)
        if authorizer is None and self.rights.grants:
            session.owner = name  # the first grant came in it, and may be asked for again
        return position

    def _apply_together(
        self, submit: Submit, session: Session, highest: int, position: int
    ) -> list[Result]:
        """Apply all commands of a submission in one call, if the machine can, and all are new."""
        machine, commands = self._batched.get(submit.machine), submit.commands
        requests = range(submit.first, submit.first + len(commands))
        if (
            machine is None
            or submit.first <= session.acked_through
            or requests[-1] > highest
            or not session.results.keys().isdisjoint(requests)
        ):
            return []
        slot = self._applied_through
        given = machine.apply_all(commands, self._stamp(position))
        try:
            if set(map(type, given)) == _BYTES_ONLY:
                done = zip(requests, repeat(_DONE), repeat(slot), given)
                made = list(map(_new_result, cast("Iterable[tuple[int, int, int, bytes]]", done)))
            else:
                made = [
                    self._result(request, submit.machine, each)
                    for request, each in zip(requests, given, strict=True)
                ]
            session.results.update(zip(requests, made, strict=True))
        except (TypeError, ValueError):  # not a sequence, or one of another length
            why = b"apply_all did not return one result for each command"
            made = [Result(request, _FAILED, slot, why) for request in requests]
            session.results.update(zip(requests, made, strict=True))
        return made

    def _result(self, request: RequestNumber, machine: str, given: object) -> Result:
        slot = self._applied_through
        if isinstance(given, bytes | bytearray | memoryview):
            return Result(request, _DONE, slot, bytes(given))
        error = given if isinstance(given, Exception) else _wrong_type(given)
        return Result(request, _FAILED, slot, self._failure(machine, error))

    def _no_session(self, session_id: SessionId, name: str) -> tuple[Status, bytes]:
        """Say why a submission finds no session: none was opened for this name, or it is gone.

        One from before the first right is expired for all. Who used it opens another, and only then
        it shows whether he has a right: the leader may have named nobody yet when he asked.
        """
        is_there = session_id in self._sessions
        if self.rights.grants and not is_there and not self.rights.is_known(name):
            return Status.REFUSED, self._failure(ACCESS, no_rights(name))
        return Status.EXPIRED, b"session expired"

    def _failure(self, machine: str, error: Exception) -> bytes:
        if not isinstance(error, CommandFailed) or isinstance(error, NotAllowed):
            self.note(machine, self._applied_through, error)
        return describe_failure(error)

    def _apply_of(self, machine: str, name: str) -> Apply:
        if machine in self._machines:
            return self._machines[machine].apply
        if machine == ACCESS and name:
            return partial(self.rights.apply, name)
        text = self._unknown_machine(machine).decode()

        def refuse(_command: bytes, _at: Stamp) -> bytes:
            raise CommandFailed(text)

        return refuse

    def _unknown_machine(self, machine: str) -> bytes:
        known = ", ".join(self._machines) or "none"
        return f"no state machine is named {machine!r}; this cluster has: {known}".encode()


def _chunks(machine: StateMachine) -> Iterator[bytes]:
    """Return a machine's snapshot. What the call raises is raised to whoever reads it."""
    try:
        return iter(machine.snapshot())
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001 - the node serves on, and tells of it
        return _failing(error)


def _failing(error: Exception) -> Iterator[bytes]:
    yield from ()
    raise error


def _note_nothing(_machine: str, _slot: Slot, _error: Exception) -> None:
    pass


def chain_results(before: bytes, slot: Slot, applied: Applied, recent: RecentResults) -> bytes:
    """Return the digest of all results before and those of one more batch, which are kept.

    Per batch: what is done for each result is done by the interpreter's own loops, 0.05 us of it.
    So the bytes of results are compared here, and their statuses only in snapshots.
    """
    pieces = [b"%d %r" % (slot, applied.opened)]
    for session, results in applied.results.items():
        pieces.append(b"%d %d" % (session, len(results)))
        pieces.extend(map(_data_of, results))
    if applied.of_names is not None:
        for (session, name), results in applied.of_names.items():
            pieces.append(b"%d %d %s" % (session, len(results), name.encode()))
            pieces.extend(map(_data_of, results))
    joined = b"\0".join(pieces)
    recent.add(pieces, joined)
    return blake2b(b"%b\0%b" % (before, joined), digest_size=16).digest()


def even_recursion_limit() -> int:
    """Leave ``RECURSION_ROOM`` frames from here on, on every replica; return the old limit.

    The stack above differs between a leader, a follower and a start, so with one limit for it all
    a command could recurse too deep on one replica only, and leave them different.
    """
    before = sys.getrecursionlimit()
    try:
        sys.setrecursionlimit(1)
    except RecursionError as error:
        # The one exact and cheap way to learn the depth: the interpreter refuses, and names it.
        depth = int(str(error).partition("recursion depth ")[2].partition(":")[0])
        sys.setrecursionlimit(depth + RECURSION_ROOM)
    return before


def only_bytes(result: object) -> bytes:
    """Return a state machine's answer, or raise if it is not what the port asks for."""
    return result if isinstance(result, bytes) else refuse_result(result)


def refuse_result(result: object) -> NoReturn:
    """Say that a state machine gave something else than the port asks for."""
    raise _wrong_type(result)


def _wrong_type(result: object) -> CommandFailed:
    return CommandFailed(f"the state machine returned {type(result).__qualname__}, not bytes")


def describe_failure(error: Exception) -> bytes:
    """Return the text that every replica gives for an exception of a state machine.

    Only CommandFailed promises a deterministic text; of others only the class is told.
    """
    if isinstance(error, CommandFailed):
        return str(error).encode(errors="backslashreplace")
    return type(error).__qualname__.encode()
