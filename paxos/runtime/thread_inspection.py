"""Naming and interrupting the user code that another thread is running.

An interruption is an exception that CPython raises between two bytecodes of that thread, as it does
for Ctrl-C. Unlike a check in the state's containers, it also reaches code that only computes, and
it costs nothing until it is used. A call into compiled code ends first.
"""

from __future__ import annotations

import ctypes
import gc
import sys
import threading
import time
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


def _current_frame(thread_id: int) -> FrameType | None:
    # Early releases of 3.11 can deadlock if this call collects garbage (CPython gh-106883).
    must_pause_gc = sys.version_info < (3, 12) and gc.isenabled()
    if must_pause_gc:
        gc.disable()
    try:
        return sys._current_frames().get(thread_id)
    finally:
        if must_pause_gc:
            gc.enable()


def _machine_frames(thread_id: int) -> list[FrameType]:
    """Return the frames that a thread has entered since it left the core, outermost first."""
    stack: list[FrameType] = []
    frame = _current_frame(thread_id)
    while frame is not None:
        if str(frame.f_globals.get("__name__")).startswith("paxos.core.serving."):
            return stack[::-1]
        stack.append(frame)
        frame = frame.f_back
    return []


def name_running_code(thread_id: int) -> tuple[str, bool]:
    """Return the method that a thread runs for the core, or "", and whether it is the user's."""
    frames = [each for each in _machine_frames(thread_id) if _package(each) != "paxos"]
    user_frames = [each for each in frames if _package(each) not in _LIBRARY_PACKAGES]
    # Not the class of ``self``: reading ``f_locals`` keeps objects alive, and so changes a command.
    name = (user_frames or frames)[0].f_code.co_qualname if frames else ""
    return name, bool(user_frames)


def interrupt(thread_id: int) -> bool:
    """Raise ``Interrupted`` in a thread that runs a state machine. Return False to try later."""
    frames = _machine_frames(thread_id)
    if not frames or _package(frames[0]) == "paxos":
        return False
    if any(_package(f) in _UNSAFE_PACKAGES or f.f_code.co_name == "__del__" for f in frames):
        return False
    if _may_skip_cleanup(frames[-1]):
        return False
    return bool(_set_async_exception(thread_id, Interrupted))


def _may_skip_cleanup(frame: FrameType) -> bool:
    """Whether the standard library may be about to enter or leave a ``try`` or ``with`` block.

    For example, a dataclass's ``__repr__`` marks the object as in progress just before its ``try``.
    If the mark stayed, a later command would render that object as "...", on this replica alone.
    """
    code = frame.f_code
    has_cleanup = bool(code.co_exceptiontable) or code.co_name in {"__enter__", "__exit__"}
    return has_cleanup and _package(frame) in sys.stdlib_module_names


def wait_until_released(lock: threading.Lock) -> None:
    """Wait until another thread has released ``lock``, and raise a pending interruption.

    A thread that can be interrupted must not acquire the lock, because it might never release it.
    """
    while lock.locked():
        time.sleep(0.0001)
    _deliver_interruption()


def _deliver_interruption() -> None:
    """Raise a pending interruption of this thread now. CPython checks at each function's start."""
