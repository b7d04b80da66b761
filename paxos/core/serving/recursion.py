"""The recursion budget that makes a command overflow the stack at the same depth on every replica.

The depth from which the executor is called differs between a leader, a follower and a replay, and
the recursion limit differs between host programs. A command could therefore raise
``RecursionError`` on only one replica, and the states would diverge.

``sys.setrecursionlimit`` would even that out, but it affects every thread of the host program.
CPython also keeps, for each thread, the number of calls that remain. This module sets that counter,
which no Python API exposes. It finds the counter by its behavior and assumes no memory layout.
"""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Callable
from functools import cache

from paxos.core.errors import ConfigurationInvalid

RECURSION_BUDGET = 899
"""The number of stack frames that the executor and a command may use below ``Executor.apply``.

A command's result can depend on the recursion depth available to it, so that depth must be the same
in every release. If you add or remove a call between ``Executor.apply`` and the state machine,
adjust this constant to match.
"""

_THREAD_STATE_INTS_TO_SCAN = 32
"""How many C ints of ``PyThreadState`` are read. The struct is larger in every version."""

_int_from_address = ctypes.c_int.from_address


def set_recursion_budget() -> tuple[ctypes.c_int, int]:
    """Give the caller ``RECURSION_BUDGET`` frames, on this thread only.

    Returns:
        The thread's counter and the amount taken from it. Add that amount back to undo this.

    Raises:
        ConfigurationInvalid: The interpreter has no such counter.
    """
    thread_state, offset = locate_recursion_counter()
    counter = _int_from_address(thread_state() + offset)
    delta = counter.value - RECURSION_BUDGET
    counter.value = RECURSION_BUDGET
    return counter, delta


def add_frames(count: int) -> ctypes.c_int:
    """Give this thread more frames. To undo that, subtract ``count`` from the returned counter."""
    try:
        thread_state, offset = locate_recursion_counter()
    except ConfigurationInvalid:  # a client can run where a node cannot
        return ctypes.c_int()
    counter = _int_from_address(thread_state() + offset)
    counter.value += count
    return counter


@cache
def locate_recursion_counter() -> tuple[Callable[[], int], int]:
    """Return ``PyThreadState_Get``, and the offset of the counter in the struct that it returns.

    The counter is the only field that falls by one with each Python call and precedes the limit.

    Raises:
        ConfigurationInvalid: The interpreter has no such counter.
    """
    # A private prototype, because the attributes of ``ctypes.pythonapi`` are shared with the host.
    thread_state = ctypes.PYFUNCTYPE(ctypes.c_size_t)(("PyThreadState_Get", ctypes.pythonapi))
    fields = (ctypes.c_int * _THREAD_STATE_INTS_TO_SCAN).from_address(thread_state())

    def read(depth: int) -> list[int]:
        return read(depth - 1) if depth else fields[:]

    base_fields, depth1_fields, depth5_fields = read(0), read(1), read(5)
    matches = [
        index
        for index in range(_THREAD_STATE_INTS_TO_SCAN - 1)
        if base_fields[index] == depth1_fields[index] + 1 == depth5_fields[index] + 5
        and base_fields[index + 1] == sys.getrecursionlimit()
    ]
    if len(matches) != 1:
        raise ConfigurationInvalid(
            f"a node cannot run on Python {sys.version}: its recursion counter was not found, so"
            " replicas could disagree on a command that recurses deeply. Upgrade multipaxos, or"
            " run the node on an earlier version of CPython"
        )
    return thread_state, matches[0] * ctypes.sizeof(ctypes.c_int)
