"""The state machines of the keyed workloads, one for each checker model.

Each is a table of pure functions on JSON values. They are deliberately trivial, so that a
non-linearizable history can only be the cluster's fault.
"""

from __future__ import annotations

from typing import Any

from jepsen_like.workload.keyed import DataType, KeyedMachine
from paxos.core.state_machine import CommandFailed

CAS_MISMATCH_ERROR = "the value is another"
"""The error message of a compare-and-set whose comparison failed."""

MUTEX_HELD_ERROR = "the mutex is held"
WRONG_TOKEN_ERROR = "the token is not the holder's"  # noqa: S105 - not a secret


def _identity(state: Any) -> Any:
    return state


# --- registers -----------------------------------------------------------------------------------


def _write(_state: Any, value: Any) -> tuple[Any, Any]:
    return value, None


def _compare_and_set(state: Any, change: Any) -> tuple[Any, Any]:
    expected, value = change
    if state != expected:
        raise CommandFailed(CAS_MISMATCH_ERROR)
    return value, None


def _delete(_state: Any, _value: Any) -> tuple[Any, Any]:
    return None, None


class Register(KeyedMachine):
    """A register with ``read``, ``write`` and ``cas`` ([expected, value]), initially null."""

    data_type = DataType(None, {"write": _write, "cas": _compare_and_set}, {"read": _identity})


class KeyValue(KeyedMachine):
    """Like ``Register``, plus ``delete``. An absent value reads as null."""

    data_type = DataType(
        None, {"write": _write, "cas": _compare_and_set, "delete": _delete}, {"read": _identity}
    )


# --- strings and lists ---------------------------------------------------------------------------


def _append_text(state: Any, value: Any) -> tuple[Any, Any]:
    return state + value, None


def _append(state: Any, value: Any) -> tuple[Any, Any]:
    return [*state, value], None


class KeyValueAppend(KeyedMachine):
    """A string with ``get``, ``put`` and ``append``, initially empty."""

    data_type = DataType("", {"put": _write, "append": _append_text}, {"get": _identity})


class AppendList(KeyedMachine):
    """A list with ``append`` and ``read``, which returns the whole list."""

    data_type = DataType([], {"append": _append}, {"read": _identity})


# --- sets, counters, queues ----------------------------------------------------------------------


def _add_element(state: Any, value: Any) -> tuple[Any, Any]:
    return (state if value in state else sorted([*state, value])), None


def _add(state: Any, value: Any) -> tuple[Any, Any]:
    return state + value, None


def _dequeue(state: Any, _value: Any) -> tuple[Any, Any]:
    return (state[1:], state[0]) if state else (state, None)


class GrowingSet(KeyedMachine):
    """A set of integers with ``add`` and ``read``, which returns all elements."""

    data_type = DataType([], {"add": _add_element}, {"read": _identity})


class Counter(KeyedMachine):
    """An integer counter with ``add`` and ``read``, initially 0."""

    data_type = DataType(0, {"add": _add}, {"read": _identity})


class Queue(KeyedMachine):
    """A FIFO queue. ``dequeue`` returns null if the queue is empty."""

    data_type = DataType([], {"enqueue": _append, "dequeue": _dequeue}, {})


# --- a mutex with fencing tokens -----------------------------------------------------------------


def _acquire(state: Any, _value: Any) -> tuple[Any, Any]:
    holder, last = state
    if holder is not None:
        raise CommandFailed(MUTEX_HELD_ERROR)
    return [last + 1, last + 1], last + 1


def _release(state: Any, token: Any) -> tuple[Any, Any]:
    holder, last = state
    if holder != token:
        raise CommandFailed(WRONG_TOKEN_ERROR)
    return [None, last], None


class Mutex(KeyedMachine):
    """A mutex. ``acquire`` returns an increasing fencing token, which ``release`` requires.

    The stored object is [holder's token or null, last token issued].
    """

    data_type = DataType([None, 0], {"acquire": _acquire, "release": _release}, {})
