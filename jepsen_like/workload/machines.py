"""The state machines of the keyed workloads, one for each checker model.

Each is a table of pure functions on JSON values. They are deliberately trivial, so that a
non-linearizable history can only be the cluster's fault.
"""

from __future__ import annotations

from typing import Any

from jepsen_like.workload.keyed import DataType, KeyedMachine
from paxos.core.state_machine import CommandFailed

ANOTHER_VALUE = "the value is another"
"""The error message of a compare-and-set whose comparison failed."""

HELD = "the mutex is held"
NOT_THE_HOLDER = "the token is not the holder's"


def _same(held: Any) -> Any:
    return held


# --- registers -----------------------------------------------------------------------------------


def _write(_held: Any, value: Any) -> tuple[Any, Any]:
    return value, None


def _compare_and_set(held: Any, change: Any) -> tuple[Any, Any]:
    expected, value = change
    if held != expected:
        raise CommandFailed(ANOTHER_VALUE)
    return value, None


def _delete(_held: Any, _value: Any) -> tuple[Any, Any]:
    return None, None


class Register(KeyedMachine):
    """A register with ``read``, ``write`` and ``cas`` ([expected, value]), initially null."""

    data_type = DataType(None, {"write": _write, "cas": _compare_and_set}, {"read": _same})


class KeyValue(KeyedMachine):
    """Like ``Register``, plus ``delete``. An absent value reads as null."""

    data_type = DataType(
        None, {"write": _write, "cas": _compare_and_set, "delete": _delete}, {"read": _same}
    )


# --- strings and lists ---------------------------------------------------------------------------


def _append_text(held: Any, value: Any) -> tuple[Any, Any]:
    return held + value, None


def _append(held: Any, value: Any) -> tuple[Any, Any]:
    return [*held, value], None


class KeyValueAppend(KeyedMachine):
    """A string with ``get``, ``put`` and ``append``, initially empty."""

    data_type = DataType("", {"put": _write, "append": _append_text}, {"get": _same})


class AppendList(KeyedMachine):
    """A list with ``append`` and ``read``, which returns the whole list."""

    data_type = DataType([], {"append": _append}, {"read": _same})


# --- sets, counters, queues ----------------------------------------------------------------------


def _add_element(held: Any, value: Any) -> tuple[Any, Any]:
    return (held if value in held else sorted([*held, value])), None


def _add(held: Any, value: Any) -> tuple[Any, Any]:
    return held + value, None


def _dequeue(held: Any, _value: Any) -> tuple[Any, Any]:
    return (held[1:], held[0]) if held else (held, None)


class GrowingSet(KeyedMachine):
    """A set of integers with ``add`` and ``read``, which returns all elements."""

    data_type = DataType([], {"add": _add_element}, {"read": _same})


class Counter(KeyedMachine):
    """An integer counter with ``add`` and ``read``, initially 0."""

    data_type = DataType(0, {"add": _add}, {"read": _same})


class Queue(KeyedMachine):
    """A FIFO queue. ``dequeue`` returns null if the queue is empty."""

    data_type = DataType([], {"enqueue": _append, "dequeue": _dequeue}, {})


# --- a mutex with fencing tokens -----------------------------------------------------------------


def _acquire(held: Any, _value: Any) -> tuple[Any, Any]:
    holder, last = held
    if holder is not None:
        raise CommandFailed(HELD)
    return [last + 1, last + 1], last + 1


def _release(held: Any, token: Any) -> tuple[Any, Any]:
    holder, last = held
    if holder != token:
        raise CommandFailed(NOT_THE_HOLDER)
    return [None, last], None


class Mutex(KeyedMachine):
    """A mutex. ``acquire`` returns an increasing fencing token, which ``release`` requires.

    The stored object is [holder's token or null, last token issued].
    """

    data_type = DataType([None, 0], {"acquire": _acquire, "release": _release}, {})
