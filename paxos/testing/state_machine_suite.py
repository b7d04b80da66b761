"""A conformance suite for replicated state machines.

It checks the properties that replication depends on:

- Determinism: the same commands give the same results and state on every replica, regardless of
  hash seed, locale and time zone.
- A snapshot contains the whole state, and equal states give equal snapshots.
- A snapshot reflects the state when ``snapshot`` was called, even if it is read later.

Each check takes a factory, such as a class with no required arguments. On failure it raises
``StateMachineBroken``, naming the first offending command where there is one. No test framework is
required::

    from paxos.testing.state_machine_suite import Exercise, check_state_machine

    def test_my_machine_keeps_the_contract():
        check_state_machine("mypackage.counter:Counter", Exercise(commands=[b"add 1", b"add 2"]))
"""

from __future__ import annotations

import hashlib
import importlib
import os
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice

from paxos.core.state_machine import (
    CommandFailed,
    Stamp,
    StateMachine,
    Timed,
    Versioned,
    Watchable,
    as_batch_machine,
    migrate_to_newest,
)
from paxos.errors import is_crash
from paxos.testing.display import TypedFormatter, make_formatter
from paxos.testing.typed_requests import Request, encode_request
from statemachines import typed

Factory = Callable[[], StateMachine]

MALFORMED = (
    b"",
    b"\x00",
    b"\xff",
    b"\xc1",
    b"{}",
    b"\x93\x01\x02",
    b"\xdd\xff\xff\xff\xff",
    b"\xdb\xff\xff\xff\xff",
    b"\x91" * 5000,
    bytes(range(256)),
)
"""Input that almost any state machine should reject: truncated, deeply nested or oversized."""

_ENVIRONMENTS = (
    {"PYTHONHASHSEED": "1", "TZ": "UTC", "LC_ALL": "C"},
    {"PYTHONHASHSEED": "2", "TZ": "Pacific/Kiritimati", "LC_ALL": "C.UTF-8"},
)
_LENGTH_PREFIX_BYTES = 4
_BATCH_SIZE = 5
_CHILD_TIMEOUT_S = 120
_SNAPSHOT_POINTS_MAX = 8
_TIMER_FIRINGS_MAX = 20
_ISOLATION_ERROR_TEXT = "a snapshot includes commands applied after snapshot() was called"


class StateMachineBroken(AssertionError):
    """A state machine violates a requirement of replication. The message identifies it."""


@dataclass(frozen=True, slots=True)
class Exercise:
    """The input for testing a state machine.

    Attributes:
        commands: The commands to apply, in order. Include some that the state machine rejects.
            Each is bytes or a typed request.
        queries: Queries that are valid after the commands, in the same form.
        malformed: Byte strings that are neither a valid command nor a valid query.
    """

    commands: Sequence[Request]
    queries: Sequence[Request] = ()
    malformed: Sequence[bytes] = MALFORMED


def check_state_machine(name: str, exercise: Exercise) -> None:
    """Run every check on the class given by ``name``, in the form "module:Class".

    Raises:
        StateMachineBroken: A check failed, or no command changed the snapshot.
    """
    factory = at_newest(load_factory(name))
    commands = [encode_request(command) for command in exercise.commands]
    queries = [encode_request(query) for query in exercise.queries]
    if isinstance(factory(), typed.Machine):
        check_no_crash(factory, commands, queries)
    check_results_equal(factory, commands)
    check_batches_alike(factory, [*commands, *exercise.malformed])
    check_environment_ignored(name, commands)
    check_snapshot_round_trip(factory, commands)
    check_snapshot_stands_still(factory, commands)
    check_arguments_untouched(factory, commands)
    check_failures_change_nothing(factory, [*commands, *exercise.malformed])
    check_malformed_refused(factory, commands, exercise.malformed)
    check_queries_change_nothing(factory, commands, queries)
    _check_state_changes(factory, commands)


def _check_state_changes(factory: Factory, commands: Sequence[bytes]) -> None:
    """Some command changes the snapshot. Otherwise the other checks compare only initial states."""
    machine, at = factory(), stamps()
    initial = state_of(machine)
    for command in commands:
        run(machine, command, next(at))
        if state_of(machine) != initial:
            return
    raise StateMachineBroken(
        f"none of the {len(commands)} commands changed the snapshot, so nothing was checked. Add"
        " commands that succeed and change the state, and check that snapshot() returns all of it"
    )


def load_factory(name: str) -> Factory:
    """Import and return the object given by "module:Class"."""
    module, _, attribute = name.partition(":")
    factory: Factory = getattr(importlib.import_module(module), attribute)
    return factory


def at_newest(factory: Factory) -> Factory:
    """Return a factory whose state machines are at their newest version, as in a new cluster."""

    def create() -> StateMachine:
        machine = factory()
        migrate_to_newest(machine)
        return machine

    return create


def stamp_for(machine: StateMachine, at: Stamp) -> Stamp:
    """Return an unused copy of ``at`` with the newest version of a state machine."""
    return at.at_version(machine.machine_version if isinstance(machine, Versioned) else at.version)


def stamps() -> Iterator[Stamp]:
    """Yield realistic ``Stamp`` values: several commands per slot, at non-decreasing times."""
    slot, time = 1, 1_700_000_000_000_000
    while True:
        for position in range(slot % 4 + 1):
            yield Stamp(slot, position, time)
        slot += 1
        time += slot % 3 * 1000


def run(machine: StateMachine, command: bytes, at: Stamp) -> bytes:
    """Apply a command as a replica does, turning an exception into a result."""
    try:
        return _encode_result(machine.apply(command, stamp_for(machine, at)))
    except Exception as error:  # noqa: BLE001 - the executor reports the class of any exception
        return _encode_result(error)


def _encode_result(result: bytes | Exception) -> bytes:
    if isinstance(result, CommandFailed):
        return b"failed " + str(result).encode()
    if isinstance(result, Exception):
        return b"raised " + type(result).__qualname__.encode()
    return b"done " + result


def run_all(machine: StateMachine, commands: Iterable[bytes]) -> list[bytes]:
    """Apply commands in order; return their results."""
    at = stamps()
    return [run(machine, command, next(at)) for command in commands]


def state_of(machine: StateMachine) -> bytes:
    """Return a state machine's whole state as one byte string."""
    return b"".join(machine.snapshot())


def chunks_of(machine: StateMachine) -> list[bytes]:
    """Return a state machine's snapshot chunks. Equal states must give identical chunks."""
    return list(machine.snapshot())


def fire_timers(machine: StateMachine) -> None:
    """Advance time from timer to timer, as an idle cluster does after the commands."""
    at = next(stamps())
    # A replica ignores an exception from a timer, and keeps the state that it left.
    with suppress(Exception):
        for _ in range(_TIMER_FIRINGS_MAX):
            due = machine.due() if isinstance(machine, Timed) else None
            if due is None:
                return
            at = Stamp(at.slot + 1, 0, max(at.time, due))
            machine.pass_time(stamp_for(machine, at))  # type: ignore[attr-defined]


def check_no_crash(factory: Factory, commands: Sequence[bytes], queries: Sequence[bytes]) -> None:
    """Commands and queries raise no exception other than ``CommandFailed``."""
    machine, at = factory(), stamps()
    for number, request in enumerate([*commands, *queries]):
        try:
            if number < len(commands):
                machine.apply(request, stamp_for(machine, next(at)))
            else:
                _query_and_watch(machine, request)
        except Exception as error:
            if not is_crash(error):
                continue
            text = f"{make_formatter(factory).request(request)} raised {error!r}"
            raise StateMachineBroken(text) from error


def check_results_equal(factory: Factory, commands: Sequence[bytes]) -> None:
    """Two instances that apply the same commands give the same results and final state."""
    one, other = factory(), factory()
    pairs = zip(run_all(one, commands), run_all(other, commands), strict=True)
    for number, (first, second) in enumerate(pairs):
        if first != second:
            first_text, second_text = _format_outcomes(factory, commands[number], first, second)
            raise StateMachineBroken(
                f"command {number} gave {first_text} in one run and {second_text} in another"
            )
    text = "the same commands led to different states"
    _expect_same_state(factory, chunks_of(one), chunks_of(other), text)


def check_environment_ignored(name: str, commands: Sequence[bytes]) -> None:
    """Results and state do not depend on the hash seed, the locale or the time zone."""
    outputs = [_run_in_subprocess(name, commands, environment) for environment in _ENVIRONMENTS]
    lines = zip(*(output.splitlines() for output in outputs), strict=True)
    for number, (first, second) in enumerate(lines):
        subject = f"command {number}" if number < len(commands) else "the state"
        _expect(first == second, f"{subject} differs under another hash seed, locale or time zone")


def check_snapshot_round_trip(factory: Factory, commands: Sequence[bytes]) -> None:
    """An instance restored from a mid-run snapshot behaves exactly like the original."""
    midpoint = len(commands) // 2
    original, copy = factory(), factory()
    at = stamps()
    for command in commands[:midpoint]:
        run(original, command, next(at))
    # Give the copy a different state first: restore must replace all of it.
    run_all(copy, commands[midpoint:])
    copy.restore(list(original.snapshot()))
    text = "a restored machine has a different snapshot"
    _expect_same_state(factory, chunks_of(copy), chunks_of(original), text)
    for number, command in enumerate(commands[midpoint:], midpoint):
        stamp = next(at)
        first, second = run(original, command, stamp), run(copy, command, stamp)
        if first != second:
            expected, actual = _format_outcomes(factory, command, first, second)
            raise StateMachineBroken(
                f"command {number} gave {actual} after a restore, not {expected}"
            )
    text = "a restored machine diverged from the original"
    _expect_same_state(factory, chunks_of(copy), chunks_of(original), text)
    copy.restore(list(factory().snapshot()))
    _expect(
        chunks_of(copy) == chunks_of(factory()),
        "restoring an empty snapshot leaves old state behind",
    )


def check_batches_alike(factory: Factory, commands: Sequence[bytes]) -> None:
    """Applying commands in batches is equivalent to applying them one by one."""
    batch_machine = as_batch_machine(factory())
    if batch_machine is None:
        return
    reference = factory()
    for slot, first in enumerate(range(0, len(commands), _BATCH_SIZE), 1):
        batch = commands[first : first + _BATCH_SIZE]
        at = stamp_for(batch_machine, Stamp(slot, 0, slot))
        results = batch_machine.apply_all(batch, at)
        expected = [run(reference, command, at.moved_to(n)) for n, command in enumerate(batch)]
        actual = [_encode_result(each) for each in results]
        _expect(
            actual == expected,
            f"the batch starting at command {first} gave {actual!r}, but one by one {expected!r}",
        )
        _expect(
            state_of(batch_machine) == state_of(reference),
            f"the batch starting at command {first} led to a different state than one by one",
        )


def check_snapshot_stands_still(factory: Factory, commands: Sequence[bytes]) -> None:
    """A snapshot is isolated from everything that happens after ``snapshot`` is called.

    While the chunks are being read, the check applies commands, starts, drops and reads other
    snapshots, and restores the state machine.
    """
    reference = factory()
    run_all(reference, commands)
    initial_chunks, final_chunks = chunks_of(factory()), chunks_of(reference)
    for snapshot_point in _snapshot_points(len(commands)):
        before, after = commands[:snapshot_point], commands[snapshot_point:]
        for schedule in _INTERLEAVINGS:
            _check_isolation(factory, before, after, schedule, final_chunks)
        _check_concurrent_snapshots(factory, before, after)
        _check_isolation_from_restore(factory, before, initial_chunks)


_INTERLEAVINGS: Sequence[Callable[[int], int]] = (
    lambda _: sys.maxsize,
    lambda _: 1,
    lambda chunks_read: sys.maxsize if chunks_read else 0,
)
"""Schedules that map the number of chunks read to the number of commands to apply next.

They apply all commands before the first chunk, one before each chunk, or all before the second.
"""


def _snapshot_points(commands: int) -> list[int]:
    """Return the numbers of commands after which to take a snapshot."""
    step = max(1, commands // _SNAPSHOT_POINTS_MAX)
    return [*range(step, commands, step)] or [commands]


def _check_isolation(
    factory: Factory,
    before: Sequence[bytes],
    after: Sequence[bytes],
    schedule: Callable[[int], int],
    final_chunks: list[bytes],
) -> None:
    machine, at = factory(), stamps()
    for command in before:
        run(machine, command, next(at))
    expected = chunks_of(machine)
    chunks = iter(machine.snapshot())
    rest = iter(after)
    chunks_read: list[bytes] = []
    while True:
        for command in islice(rest, schedule(len(chunks_read))):
            run(machine, command, next(at))
        chunk = _next_chunk(chunks)
        if chunk is None:
            break
        chunks_read.append(chunk)
    _expect(chunks_read == expected, _ISOLATION_ERROR_TEXT)
    for command in rest:
        run(machine, command, next(at))
    _expect(chunks_of(machine) == final_chunks, "reading a snapshot changed the state")


def _check_concurrent_snapshots(
    factory: Factory, before: Sequence[bytes], after: Sequence[bytes]
) -> None:
    machine, at = factory(), stamps()
    for command in before:
        run(machine, command, next(at))
    expected = chunks_of(machine)
    first, dropped_snapshot = iter(machine.snapshot()), iter(machine.snapshot())
    chunks_read = [chunk for chunk in (_next_chunk(first),) if chunk is not None]
    _next_chunk(dropped_snapshot)
    midpoint = len(after) // 2
    for command in after[:midpoint]:
        run(machine, command, next(at))
    del dropped_snapshot
    second_expected = chunks_of(machine)
    second_snapshot = machine.snapshot()
    for command in after[midpoint:]:
        run(machine, command, next(at))
    for text, chunks, expected_chunks in (
        ("a snapshot changes when another one is taken", chain(chunks_read, first), expected),
        (
            "a snapshot taken while another is being read has the wrong state",
            second_snapshot,
            second_expected,
        ),
    ):
        _expect(_read(chunks) == expected_chunks, text)


def _check_isolation_from_restore(
    factory: Factory, before: Sequence[bytes], initial_chunks: list[bytes]
) -> None:
    machine = factory()
    run_all(machine, before)
    expected = chunks_of(machine)
    chunks = machine.snapshot()
    machine.restore(list(initial_chunks))
    _expect(_read(chunks) == expected, "a snapshot that is being read changes with a restore")


def _read(chunks: Iterable[bytes]) -> list[bytes]:
    iterator = iter(chunks)
    return list(iter(lambda: _next_chunk(iterator), None))


def _next_chunk(chunks: Iterator[bytes]) -> bytes | None:
    try:
        return next(chunks, None)
    except Exception as error:
        text = f"reading a snapshot raised {error!r}: {_ISOLATION_ERROR_TEXT}"
        raise StateMachineBroken(text) from error


def check_arguments_untouched(factory: Factory, commands: Sequence[bytes]) -> None:
    """``apply`` and ``restore`` do not modify their arguments.

    ``restore`` also must not keep a reference to the list of chunks.
    """
    machine, copy = factory(), factory()
    at = stamps()
    for number, command in enumerate(commands):
        argument = bytes(bytearray(command))
        run(machine, argument, next(at))
        _expect(argument == command, f"applying command {number} changed the command itself")
    chunks = list(machine.snapshot())
    passed_chunks = list(chunks)
    copy.restore(passed_chunks)
    _expect(passed_chunks == chunks, "restore changed the list of chunks it was given")
    passed_chunks.clear()
    _expect(state_of(copy) == state_of(machine), "restore kept the list of chunks it was given")


def check_failures_change_nothing(factory: Factory, commands: Sequence[bytes]) -> None:
    """A failed command leaves the state unchanged."""
    machine = factory()
    at = stamps()
    before = state_of(machine)
    for number, command in enumerate(commands):
        result = run(machine, command, next(at))
        after = state_of(machine)
        if not result.startswith(b"done "):
            text = f"command {number} failed and changed the state"
            _expect_same_state(factory, [before], [after], text)
        before = after


def check_malformed_refused(
    factory: Factory, commands: Sequence[bytes], malformed: Sequence[bytes]
) -> None:
    """Malformed input is rejected with ``CommandFailed``."""
    machine = factory()
    run_all(machine, commands)
    methods: list[Callable[[bytes], object]] = [
        lambda data: machine.apply(data, stamp_for(machine, next(stamps())))
    ]
    methods.append(machine.query)
    if isinstance(machine, Watchable):
        methods.append(machine.watch)
    for data in malformed:
        for method in methods:
            try:
                method(data)
            except CommandFailed:
                continue
            except Exception as error:
                kind = type(error).__qualname__
                raise StateMachineBroken(f"{data[:20]!r} raised {kind}: {error}") from error
            raise StateMachineBroken(f"the malformed input {data[:20]!r} was accepted")


def check_queries_change_nothing(
    factory: Factory, commands: Sequence[bytes], queries: Sequence[bytes]
) -> None:
    """Queries and watches leave the state unchanged, and are repeatable."""
    machine = factory()
    run_all(machine, commands)
    before = state_of(machine)
    for number, query in enumerate(queries):
        first, second = _query_and_watch(machine, query), _query_and_watch(machine, query)
        for one, other in zip(first, second, strict=True):
            if one != other:
                first_text, second_text = _format_outcomes(factory, query, one, other)
                raise StateMachineBroken(f"query {number} gave {first_text}, then {second_text}")
        text = f"query {number} changed the state"
        _expect_same_state(factory, [before], [state_of(machine)], text)


def _query_and_watch(machine: StateMachine, query: bytes) -> list[bytes]:
    """Run ``query`` as a query and, if the state machine supports it, as a watch."""
    responses = []
    methods: list[Callable[[bytes], bytes | None]] = [machine.query]
    if isinstance(machine, Watchable):
        methods.append(machine.watch)
    for method in methods:
        try:
            response = method(query)
            responses.append(b"pending no event" if response is None else _encode_result(response))
        except CommandFailed as failure:
            responses.append(_encode_result(failure))
    return responses


def _format_outcomes(factory: Factory, request: bytes, *results: bytes) -> list[str]:
    formatter = make_formatter(factory)
    return [formatter.outcome(request, result) for result in results]


def _expect_same_state(factory: Factory, one: list[bytes], other: list[bytes], text: str) -> None:
    """Compare two snapshots. For a typed state machine, the error names the field that differs."""
    if one == other:
        return
    formatter, first, second = make_formatter(factory), b"".join(one), b"".join(other)
    if isinstance(formatter, TypedFormatter):
        text += f": {formatter.difference(first, second)} and {formatter.difference(second, first)}"
    raise StateMachineBroken(text)


def _expect(condition: bool, text: str) -> None:
    if not condition:
        raise StateMachineBroken(text)


# --- in another process ---------------------------------------------------------------------------


def _run_in_subprocess(name: str, commands: Sequence[bytes], environment: dict[str, str]) -> str:
    packed = b"".join(len(data).to_bytes(_LENGTH_PREFIX_BYTES, "big") + data for data in commands)
    path = os.pathsep.join(entry or os.getcwd() for entry in sys.path)
    child = subprocess.run(
        [sys.executable, "-m", "paxos.testing.state_machine_suite", name],
        input=packed,
        capture_output=True,
        env={**os.environ, **environment, "PYTHONPATH": path},
        timeout=_CHILD_TIMEOUT_S,
        check=False,
    )
    if child.returncode != 0:
        raise StateMachineBroken(f"{name} failed in a subprocess: {child.stderr.decode()}")
    return child.stdout.decode()


def main(name: str) -> None:
    """Apply the commands from standard input. Print a digest of each result and of the state."""
    machine = at_newest(load_factory(name))()
    packed = sys.stdin.buffer.read()
    at = stamps()
    lines = []
    start = 0
    while start < len(packed):
        stop = start + _LENGTH_PREFIX_BYTES
        length = int.from_bytes(packed[start:stop], "big")
        lines.append(run(machine, packed[stop : stop + length], next(at)))
        start = stop + length
    fire_timers(machine)
    lines.append(state_of(machine))
    for line in lines:
        sys.stdout.write(hashlib.blake2b(line, digest_size=16).hexdigest() + "\n")


if __name__ == "__main__":
    main(sys.argv[1])
