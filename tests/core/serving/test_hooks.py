"""The executor contains invalid return values and exceptions from state machine hooks."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any
from unittest.mock import Mock

import pytest

from paxos.codec.snapshot import SnapshotInvalid
from paxos.core.errors import Abort, MachineIncompatible
from paxos.core.messages import Status
from paxos.core.serving import hooks
from paxos.core.state_machine import CRASH_PREFIX, CommandFailed, RequiredPermission
from tests.core.serving.executor_helpers import ACTIVE_CONFIGURATIONS
from tests.core.serving.hook_helpers import (
    ERRORS,
    Replica,
    Unprintable,
    UnprintableRejection,
    each_error,
    machine_with,
    raising,
    returning,
)


def crashed(error: type[BaseException]) -> tuple[Status, bytes]:
    return Status.FAILED, f"{CRASH_PREFIX}{error.__qualname__}".encode()


@each_error
def test_exception_fails_only_that_command_query_or_watch(error: type[BaseException]) -> None:
    hook = raising(error)
    replica = Replica(apply=hook, query=hook, watch=hook)
    assert replica.submit(b"a") == [crashed(error)]
    assert replica.executor.query("m", b"") == replica.executor.watch("m", b"") == crashed(error)
    assert list(map(type, replica.noted)) == [error] * 3


@each_error
def test_exception_from_apply_all_fails_its_commands(error: type[BaseException]) -> None:
    replica = Replica(apply_all=raising(error))
    assert replica.submit(b"a", b"b") == [crashed(error)] * 2
    assert replica.submit(b"c") == [(Status.DONE, b"c")]


@pytest.mark.parametrize(
    "hook",
    [
        *map(raising, ERRORS),
        *map(returning, (None, 7, "write", RequiredPermission("write"), [None])),
    ],
)
def test_failing_or_invalid_permission_hook_denies_the_request(hook: Callable[..., Any]) -> None:
    replica = Replica(command_needs=hook, query_needs=hook, apply=raising(Abort))
    replica.submit(b"grant\tann\tadminister\t\t", to=".access")
    ((status, data),) = replica.submit(b"a")
    assert (status, data[: len(CRASH_PREFIX)]) == (Status.FAILED, CRASH_PREFIX.encode())
    assert replica.executor.query("m", b"", "ann") == (status, data)


@pytest.mark.parametrize("error", [MemoryError, Abort])
def test_node_local_exception_propagates_out_of_the_executor(error: type[BaseException]) -> None:
    with pytest.raises(error):
        Replica(apply=raising(error)).submit(b"a")


@pytest.mark.parametrize(
    "error", [MemoryError, type("Huge", (CommandFailed,), {"__str__": raising(MemoryError)})]
)
@pytest.mark.parametrize("names", [("query", "watch"), ("query_needs",)])
def test_read_that_runs_out_of_memory_fails_alone(
    error: type[BaseException], names: tuple[str, ...]
) -> None:
    working = dict.fromkeys(("command_needs", "query_needs", "watch"), returning(()))
    replica = Replica(**working | dict.fromkeys(names, raising(error)))
    replica.submit(b"grant\tann\tadminister\t\t", to=".access")
    assert replica.executor.query("m", b"", "ann") == crashed(MemoryError)
    assert replica.executor.watch("m", b"", "ann") == crashed(MemoryError)
    assert list(map(type, replica.noted)) == [MemoryError] * 2
    assert replica.submit(b"a") == [(Status.DONE, b"a")]


@pytest.mark.parametrize("name", ["stirs", "stirred_queries"])
def test_change_tracker_that_runs_out_of_memory_has_every_watch_polled(name: str) -> None:
    replica = Replica(**{name: raising(MemoryError)})
    assert replica.executor.changed_watches(by_query=True) == {}
    assert list(map(type, replica.noted)) == [MemoryError]


def test_result_that_spoofs_the_bytes_type_fails_the_command() -> None:
    ((status, data),) = Replica(apply=returning(Mock(spec=bytes))).submit(b"a")
    assert (status, data) == (Status.FAILED, b"the state machine returned Mock, not bytes")


def test_subclass_of_bytes_becomes_plain_bytes() -> None:
    odd = type("Odd", (bytes,), {"__len__": raising(ValueError)})(b"odd")
    replica = Replica(apply=returning(odd), query=returning(odd))
    for status, data in (*replica.submit(b"a"), replica.executor.query("m", b"")):
        assert (status, type(data), data) == (Status.DONE, bytes, b"odd")


@pytest.mark.parametrize("given", [[b"1", b"2", b"3"], {b"1": b"x", b"2": b"y"}])
def test_apply_all_with_extra_results_or_a_mapping_fails(
    given: object,
) -> None:
    replica = Replica(apply_all=returning(given))
    assert [status for status, _ in replica.submit(b"a", b"b")] == [Status.FAILED] * 2


def test_apply_all_that_returns_a_base_exception_fails_that_command() -> None:
    first, second = Replica(apply_all=returning((SystemExit(), b"2"))).submit(b"a", b"b")
    assert (first[0], second) == (Status.FAILED, (Status.DONE, b"2"))


# --- signals ---


@pytest.fixture
def handler_of_sigint() -> Iterator[Callable[[Any], object]]:
    before = signal.getsignal(signal.SIGINT)
    yield lambda handler: signal.signal(signal.SIGINT, handler)
    signal.signal(signal.SIGINT, before)


def interrupted(*_: object) -> bytes:
    signal.raise_signal(signal.SIGINT)
    return b"not reached"


def replaces_the_interrupt(*_: object) -> bytes:
    try:
        return interrupted()
    except BaseException:  # noqa: BLE001
        raise CommandFailed("something went wrong") from None


def replaces_it_twice(*_: object) -> bytes:
    try:
        return replaces_the_interrupt()
    except CommandFailed as error:
        raise ValueError from error


def like_trio(signum: int, frame: object) -> None:
    raise KeyboardInterrupt


@pytest.mark.parametrize("hook", [interrupted, replaces_the_interrupt, replaces_it_twice])
@pytest.mark.parametrize(
    ("handler", "error"),
    [
        (signal.default_int_handler, KeyboardInterrupt),
        (like_trio, KeyboardInterrupt),
        (lambda *_: sys.exit(), SystemExit),
    ],
)
def test_exception_from_a_signal_handler_propagates_out_of_the_executor(
    handler_of_sigint: Callable[[Any], object],
    hook: Callable[..., bytes],
    handler: Any,
    error: type[BaseException],
) -> None:
    handler_of_sigint(handler)
    for name, commands in (("apply", [b"a"]), ("apply_all", [b"a", b"b"])):
        with pytest.raises(error):
            Replica(**{name: hook}).submit(*commands)
    with pytest.raises(error):
        Replica(snapshot=hook).chunks()


def test_keyboard_interrupt_caught_by_the_application_does_not_stop_the_node(
    handler_of_sigint: Callable[[Any], object],
) -> None:
    handler_of_sigint(signal.default_int_handler)
    try:
        interrupted()
    except KeyboardInterrupt:
        assert Replica(apply=raising(ValueError)).submit(b"a") == [crashed(ValueError)]


def test_exception_with_a_cyclic_context_fails_the_command() -> None:
    error = ValueError()
    error.__context__ = error
    assert Replica(apply=raising(error)).submit(b"a") == [crashed(ValueError)]


# --- watches ---


@pytest.mark.parametrize(
    "hook", [*map(raising, ERRORS), *map(returning, (None, 7, b"query", ["query"], [[]]))]
)
def test_failing_change_notification_hook_polls_every_watch(hook: Callable[..., Any]) -> None:
    executor = Replica(stirs=hook, stirred_queries=hook).executor
    assert executor.changed_watches(by_query=True) == executor.changed_watches(by_query=False) == {}


def test_changed_queries_are_read_once_and_deduplicated() -> None:
    executor = Replica(stirred_queries=returning(iter([b"a", b"b", b"a"]))).executor
    assert list(executor.changed_watches(by_query=True)["m"]) == [b"a", b"b"]


# --- timers ---


@pytest.mark.parametrize(
    ("given", "due"),
    [(1.5, 2), (Decimal(3), 3), (True, 1), (float("-inf"), 0), (float("inf"), None)],
)
def test_due_hook_may_return_any_numeric_type(given: object, due: int | None) -> None:
    assert hooks.validate_due_time(given) == due


# --- snapshots ---


def raising_later(error: type[BaseException]) -> Callable[..., Any]:
    return lambda _: (raising(error)() for _ in "x")


@pytest.mark.parametrize(
    "hook",
    [
        *map(raising, ERRORS),
        *map(raising_later, ERRORS),
        *map(returning, (None, b"state", "state", ["state"], [7], [None])),
    ],
)
def test_failing_snapshot_raises_a_printable_exception_when_read(hook: Callable[..., Any]) -> None:
    executor = Replica(snapshot=hook).executor
    snapshot = executor.snapshot(ACTIVE_CONFIGURATIONS)
    with pytest.raises(Exception, match=r".*"):  # matching prints it
        list(snapshot.parts())
    assert executor.digest() == b""


def generator_function(self: Any) -> Iterator[bytes]:
    yield from self.log


@pytest.mark.parametrize("snapshot", [generator_function, lambda self: self.log])
def test_snapshot_that_references_live_state_is_copied_immediately(
    snapshot: Callable[..., Any],
) -> None:
    replica = Replica(snapshot=snapshot)
    replica.machine.log = [bytearray(b"before")]
    taken = replica.executor.snapshot(ACTIVE_CONFIGURATIONS)
    replica.machine.log[0][:] = b"after"
    replica.machine.log.append(b"after")
    assert [part.chunk for part in taken.parts() if part.section == "m"] == [b"before"]


def lazy(*_: object) -> Iterator[None]:
    yield


@pytest.mark.parametrize(
    "hook", [*map(raising, (ValueError, SystemExit, Unprintable, UnprintableRejection)), lazy]
)
def test_restore_or_skip_numbers_error_identifies_the_failing_hook(
    hook: Callable[..., Any],
) -> None:
    machine = machine_with(restore=hook, skip_numbers=hook)
    with pytest.raises(MachineIncompatible, match=r"'m'.*restore\(\)"):
        hooks.restore("m", machine, [b"state"])
    with pytest.raises(MachineIncompatible, match=r"'m'.*skip_numbers\(\)"):
        hooks.skip_numbers("m", machine, 1)


def test_skip_numbers_hook_is_called() -> None:
    machine = Mock()
    hooks.skip_numbers("m", machine, 7)
    machine.skip_numbers.assert_called_once_with(7)


def test_library_error_from_restore_is_not_wrapped() -> None:
    with pytest.raises(SnapshotInvalid):
        hooks.restore("m", machine_with(restore=raising(SnapshotInvalid)), [])


def ignores_errors(_self: object, chunks: Iterator[bytes]) -> None:
    with pytest.raises(SnapshotInvalid):
        list(chunks)


@pytest.mark.parametrize("restore", [ignores_errors, lambda _, chunks: list(chunks)])
def test_corrupt_snapshot_is_reported_even_if_restore_catches_the_error(restore: Any) -> None:
    with pytest.raises(SnapshotInvalid):
        hooks.restore("m", machine_with(restore=restore), raising_later(SnapshotInvalid)(None))


def test_restore_may_stop_reading_early() -> None:
    chunks = iter([b"first", b"second"])
    hooks.restore("m", machine_with(restore=lambda _, given: next(given) and None), chunks)
    assert list(chunks) == [b"second"]
