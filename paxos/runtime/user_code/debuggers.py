"""Detection of a debugger, and of a ``breakpoint()`` that will start one in a state machine."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from types import FunctionType

from paxos.core.state_machine import StateMachine
from paxos.replay.record import is_built_in
from statemachines.common.code_walk import codes_of
from statemachines.typed import Machine
from statemachines.typed.interface import scan_code, user_functions

_BREAKPOINT_NAMES = frozenset({"breakpoint", "set_trace"})


def is_debugger_attached() -> bool:
    """Whether a debugger controls the calling thread. A tracer such as coverage.py is none."""
    if sys.monitoring.get_tool(sys.monitoring.DEBUGGER_ID) is not None:
        return True
    if "pydevd" in sys.modules:  # PyCharm, and debugpy in VS Code
        # A Jupyter kernel imports it, whether or not anybody debugs.
        get_debugger = getattr(sys.modules["pydevd"], "get_global_debugger", lambda: None)
        if get_debugger() is not None:
            return True
    bdb = sys.modules.get("bdb")  # the base of pdb, ipdb and pudb
    return bdb is not None and isinstance(getattr(sys.gettrace(), "__self__", None), bdb.Bdb)


def has_breakpoint(machines: Iterable[StateMachine]) -> bool:
    """Whether code that a request can reach calls ``breakpoint()`` or ``pdb.set_trace()``."""
    return any(
        not _BREAKPOINT_NAMES.isdisjoint(code.co_names)
        for machine in machines
        if not is_built_in(machine)
        for function in _find_functions(machine)
        for code in codes_of(function)
    )


def _find_functions(machine: StateMachine) -> Iterator[FunctionType]:
    if not isinstance(machine, Machine):
        methods = [(type(machine), name) for name in ("apply", "query", "watch", "pass_time")]
        yield from scan_code((), [type(machine)], methods).functions
        return
    yield from user_functions(machine)
