"""Validation of everything that a state machine's methods return or raise.

A mistake in user code fails one call and does not stop the node. Every caller of a hook catches
``BaseException``, calls ``raise_if_fatal``, and passes a returned value through this module:

- ``apply``, ``query`` and ``watch``: ``checked_result``. The request fails.
- ``apply_all``: ``checked_results``. The commands of that call fail.
- ``due``: ``checked_due``. The timer does not fire; see ``paxos.core.serving.timers``.
- ``stirs`` and ``stirred_queries``: ``checked_change_flag`` and ``checked_queries``. All watches
  are polled.
- ``snapshot``: ``take_snapshot``. That snapshot is not saved.
- ``migrate``: ``rehearse``. The version does not take effect.
- ``restore`` and ``skip_numbers``: ``restore`` and ``skip_numbers``. There is no state to continue
  with, so the error says what to correct.

``command_needs`` and ``query_needs`` need no check. The authorizer consumes their result inside the
same ``try``, and a value that is not a permission denies the request.

The hooks that run in a batch are not called from here, because a wrapper would take a stack frame
from the command; see ``RECURSION_BUDGET``.
"""

from __future__ import annotations

import copy
from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from math import ceil, inf
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any

from paxos.core.config import FEATURE_STRICT_BATCHES
from paxos.core.errors import Abort, InvariantBroken, MachineIncompatible, PaxosError
from paxos.core.serving.interrupts import find_interrupt
from paxos.core.state_machine import CommandFailed, Numbered, Stamp, StateMachine


class HookFailed(Exception):
    """Replaces an exception that ``except Exception`` would miss, or that cannot be printed."""


# --- exceptions ---


def raise_if_fatal(error: BaseException) -> None:
    """Raise an exception from a hook if it depends on this node, and so cannot be a result."""
    if isinstance(error, MemoryError | Abort):
        raise error
    if (interrupt := find_interrupt(error)) is not None:
        raise interrupt


def message_of(error: BaseException) -> str | None:
    """Return an exception's message as a plain string, or None if its ``__str__`` fails."""
    try:
        return str.__str__(str(error))
    except BaseException as failure:  # noqa: BLE001 - the caller reports the class instead
        raise_if_fatal(failure)
        return None


def summary(error: BaseException) -> str:
    """Return an exception's class and message for an operator."""
    return f"{type(error).__name__}: {message_of(error) or '(no message)'}"


def as_exception(error: BaseException) -> Exception:
    """Return a hook's exception, or a substitute, that is safe to raise, catch and print."""
    raise_if_fatal(error)
    if isinstance(error, Exception) and message_of(error) is not None:
        return error
    substitute = HookFailed(summary(error))
    substitute.__cause__ = error
    return substitute.with_traceback(error.__traceback__)


# --- results ---


def checked_result(returned: Any) -> bytes:
    """Return the result of a command, query or watch as plain bytes.

    Raises:
        CommandFailed: It is not bytes.
    """
    if not issubclass(type(returned), bytes):
        raise result_type_error(returned)
    return bytes.__bytes__(returned)  # a subclass could override what the codec calls


def result_type_error(result: object) -> CommandFailed:
    """Return the error for a state machine result that is not bytes."""
    return CommandFailed(f"the state machine returned {type(result).__qualname__}, not bytes")


def checked_results(returned: Any, count: int, feature: int) -> list[bytes | BaseException] | None:
    """Return the result of ``apply_all`` as a list, or None unless it has one item per command."""
    is_strict = feature >= FEATURE_STRICT_BATCHES
    if type(returned) is not list and is_strict and isinstance(returned, Mapping | Set):
        return None
    try:
        # The two passes reject an iterator, as in every release.
        are_bytes = set(map(type, returned)) == {bytes}
        items = list(returned) if are_bytes else list(map(_checked_item, returned))
    except (TypeError, ValueError):
        return None
    if are_bytes and not is_strict:
        del items[count:]
    return items if len(items) == count else None


def _checked_item(returned: object) -> bytes | BaseException:
    if isinstance(returned, bytes | bytearray | memoryview):
        return bytes(memoryview(returned))
    if isinstance(returned, Exception):
        return returned
    if isinstance(returned, BaseException):
        raise_if_fatal(returned)
    return result_type_error(returned)


def checked_due(returned: Any) -> int | None:
    """Return the first replicated time at which a timer is due, from any kind of number.

    Raises:
        TypeError: The value is not a number or None.
    """
    if returned is None or type(returned) is int:
        return returned
    try:
        return None if returned == inf else ceil(max(returned, 0))
    except (TypeError, ValueError, ArithmeticError):
        raise TypeError(
            f"due() returned {type(returned).__qualname__}, which is not a time: return"
            " microseconds"
            " on the scale of at.time, or None"
        ) from None


def checked_change_flag(returned: object) -> bool:
    """Return whether watches must be polled. They are if ``stirs`` lacks a ``return``."""
    return returned is None or bool(returned)


def checked_queries(returned: Any) -> Collection[bytes] | None:
    """Return a copy of the result of ``stirred_queries``, without duplicates.

    Raises:
        TypeError: The value is not None or a collection of bytes.
    """
    if returned is None:
        return None
    return dict.fromkeys(map(bytes.__bytes__, returned))


# --- snapshots ---


def take_snapshot(machine: StateMachine) -> Iterator[bytes]:
    """Capture a state for reading after later commands. A failure is raised when it is read."""
    try:
        returned = machine.snapshot()
        # A generator function has captured nothing yet, and a collection may be the state itself.
        is_live = isinstance(returned, Collection) or (
            isinstance(returned, GeneratorType)
            and returned.gi_code is getattr(machine.snapshot, "__code__", None)
        )
        chunks = _checked_chunks(iter(returned))
        return iter(list(chunks)) if is_live else chunks
    except BaseException as error:  # noqa: BLE001 - the node reports it and keeps serving
        return _raising_iterator(as_exception(error))


def read_snapshot(machine: StateMachine) -> Iterator[bytes]:
    """Yield the chunks of a state that does not change until the caller has read them.

    Such a state need not be copied, so a caller that stops early pays only for what it has read.
    """
    # It is not inherited, because a subclass may have overridden ``snapshot``.
    in_place = vars(type(machine)).get("_snapshot_in_place")
    try:
        chunks = iter(machine.snapshot() if in_place is None else in_place(machine))
    except BaseException as error:  # noqa: BLE001 - raised when it is read
        return _raising_iterator(as_exception(error))
    return _checked_chunks(chunks)


def _checked_chunks(chunks: Iterator[Any]) -> Iterator[bytes]:
    while True:
        try:
            chunk = next(chunks)
            if type(chunk) is not bytes:
                chunk = _copy_chunk(chunk)
        except StopIteration:
            return
        except BaseException as error:  # noqa: BLE001 - raised as an ordinary exception
            failure = as_exception(error)
            break
        yield chunk
    raise failure


def _copy_chunk(chunk: Any) -> bytes:
    try:
        return bytes(memoryview(chunk))
    except TypeError:
        raise TypeError(
            f"snapshot() produced {type(chunk).__qualname__}: return an iterable of bytes, such as"
            " [data]"
        ) from None


def _raising_iterator(error: Exception) -> Iterator[bytes]:
    yield from ()
    raise error


def restore(name: str, machine: StateMachine, chunks: Iterable[bytes]) -> None:
    """Restore a state machine. An error from reading ``chunks`` is raised even if it is caught.

    Raises:
        MachineIncompatible: ``restore`` failed, other than with one of this library's errors.
    """
    read_errors: list[BaseException] = []

    def source() -> Iterator[bytes]:
        try:
            yield from chunks
        except GeneratorExit:
            raise
        except BaseException as error:
            read_errors.append(error)
            raise

    try:
        _check_has_run("restore", machine.restore(source()))  # type: ignore[func-returns-value]
    except BaseException as error:
        raise_if_fatal(error)
        if not read_errors:
            if isinstance(error, PaxosError) and message_of(error) is not None:
                raise
            raise MachineIncompatible(
                f"state machine {name!r} cannot restore its snapshot: {summary(error)}. The"
                " snapshot is intact: correct restore() and start again"
            ) from error
    if read_errors:
        raise read_errors[0]


def empty_copies(machines: Mapping[str, Any]) -> dict[str, StateMachine] | None:
    """Return instances that another thread may restore, or None unless all machines have one.

    Only this library's own classes do. ``take_state`` then installs the result in constant time.
    """
    copies = {n: m._blank() if "_blank" in vars(type(m)) else None for n, m in machines.items()}
    available = {name: each for name, each in copies.items() if each is not None}
    return available if len(available) == len(machines) else None


def take_state(machine: Any, restored: StateMachine) -> None:
    """Give a state machine the state of its copy from ``empty_copies``."""
    machine._take_state(restored)


def skip_numbers(name: str, machine: Numbered, minimum: int) -> None:
    """Call a state machine's ``skip_numbers``.

    Raises:
        MachineIncompatible: It failed.
    """
    try:
        _check_has_run("skip_numbers", machine.skip_numbers(minimum))  # type: ignore[func-returns-value]
    except BaseException as error:
        raise_if_fatal(error)
        raise MachineIncompatible(
            f"state machine {name!r} cannot skip the numbers that it may have issued:"
            f" {summary(error)}. Correct skip_numbers() and repeat the command"
        ) from error


# --- migrations ---


def rehearse(name: str, machine: StateMachine, version: int, at: Stamp) -> Iterator[bytes]:
    """Migrate a copy of the state from ``at.version`` to ``version``, and return its snapshot.

    A failure is raised when the snapshot is read.

    Raises:
        InvariantBroken: The state itself has changed, and could not be restored.
    """
    if not hasattr(machine, "rehearse") and not hasattr(machine, "migrate"):
        return take_snapshot(machine)
    try:
        if hasattr(machine, "rehearse"):
            return _checked_chunks(iter(machine.rehearse(version, at)))
        return _migrate_copy(name, machine, version, at)
    except InvariantBroken:
        raise
    except BaseException as error:  # noqa: BLE001 - the node reports it and keeps serving
        return _raising_iterator(as_exception(error))


def _migrate_copy(name: str, machine: Any, version: int, at: Stamp) -> Iterator[bytes]:
    # A deep copy would fail on locks and files. This one may still share nested objects, so the
    # original is restored afterward.
    trial, before = copy.copy(machine), list(read_snapshot(machine))
    for attribute, value in list(getattr(trial, "__dict__", {}).items()):
        if isinstance(value, dict | list | set):
            vars(trial)[attribute] = value.copy()
    try:
        restore(name, trial, before)
    except PaxosError:
        if list(read_snapshot(machine)) != before:
            _restore_original(name, machine, before)
        raise
    try:
        for each in range(at.version + 1, version + 1):
            _check_has_run("migrate", trial.migrate(at.at_version(each)))
        return take_snapshot(trial)
    finally:
        _restore_original(name, machine, before)


def _restore_original(name: str, machine: StateMachine, chunks: list[bytes]) -> None:
    try:
        restore(name, machine, chunks)
    except PaxosError as error:
        raise InvariantBroken(f"a rehearsal has changed the state, and {error}") from error


def _check_has_run(hook: str, returned: object) -> None:
    if isinstance(returned, CoroutineType | GeneratorType | AsyncGeneratorType):
        raise TypeError(f"{hook}() did not run: define it without async and yield")
