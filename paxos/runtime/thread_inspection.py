"""Naming and interrupting the user code that another thread is running.

An interruption is an exception that CPython raises between two bytecodes of that thread, as it does
for Ctrl-C. Unlike a check in the state's containers, it also reaches code that only computes, and
it costs nothing until it is used. A call into compiled code ends first.
"""

from __future__ import annotations

import ctypes
import sys
from types import FrameType

from paxos.core.errors import Interrupted

# A private prototype, because the attributes of ``ctypes.pythonapi`` are shared with the host.
_set_async_exception = ctypes.PYFUNCTYPE(ctypes.c_int, ctypes.c_ulong, ctypes.py_object)(
    ("PyThreadState_SetAsyncExc", ctypes.pythonapi)
)

_UNSAFE_PACKAGES = frozenset(
    {"importlib", "_frozen_importlib", "logging", "structlog", "threading", "queue", "weakref"}
)
"""They hold state that the whole process shares. A half-imported module may stay unusable."""

_LIBRARY_PACKAGES = frozenset({"paxos", "statemachines", "msgpack", *sys.stdlib_module_names})


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _machine_frames(thread_id: int) -> list[FrameType]:
    """Return the frames that a thread has entered since it left the core, outermost first."""
    stack: list[FrameType] = []
    frame = sys._current_frames().get(thread_id)
    while frame is not None:
        if str(frame.f_globals.get("__name__")).startswith("paxos.core.serving."):
            return stack[::-1]
        stack.append(frame)
        frame = frame.f_back
    return []


def name_user_code(thread_id: int) -> str:
    """Return the class and method that a thread runs for the core, or "" if there is none."""
    frames = [each for each in _machine_frames(thread_id) if _package(each) != "paxos"]
    frames = [each for each in frames if _package(each) not in _LIBRARY_PACKAGES] or frames
    if not frames:
        return ""
    code = frames[0].f_code
    if code.co_varnames[:1] == ("self",) and "self" in (names := frames[0].f_locals):
        return f"{type(names['self']).__qualname__}.{code.co_name}"  # the method may be inherited
    return code.co_qualname


def interrupt(thread_id: int) -> bool:
    """Raise ``Interrupted`` in a thread that runs a state machine. Return False to try later."""
    frames = _machine_frames(thread_id)
    if not frames or _package(frames[0]) == "paxos":
        return False
    if any(_package(f) in _UNSAFE_PACKAGES or f.f_code.co_name == "__del__" for f in frames):
        return False
    return bool(_set_async_exception(thread_id, Interrupted))


def deliver_interruption() -> None:
    """Raise a pending interruption of this thread now. CPython checks at each function's start."""
