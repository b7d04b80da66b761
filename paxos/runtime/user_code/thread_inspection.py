"""Naming the user code that another thread is running."""

from __future__ import annotations

import sys
import traceback
from types import FrameType

_LIBRARY_PACKAGES = frozenset(
    {
        "paxos",
        "statemachines",
        "msgpack",
        "msgspec",
        "pydantic",
        "pydantic_core",
        *sys.stdlib_module_names,
    }
)


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def read_stack(thread_id: int) -> list[tuple[FrameType, int]]:
    """Return a thread's frames and their line numbers, outermost first."""
    frame = sys._current_frames().get(thread_id)
    return [] if frame is None else list(traceback.walk_stack(frame))[::-1]


def is_user_frame(frame: FrameType) -> bool:
    """Whether a frame runs the application's code."""
    return _package(frame) not in _LIBRARY_PACKAGES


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


def name_running_code(thread_id: int) -> tuple[str, bool]:
    """Return the method that a thread runs for the core, or "", and whether it is the user's."""
    frames = [each for each in _machine_frames(thread_id) if _package(each) != "paxos"]
    user_frames = [each for each in frames if _package(each) not in _LIBRARY_PACKAGES]
    # Not the class of ``self``: reading ``f_locals`` keeps objects alive, and so changes a command.
    name = (user_frames or frames)[0].f_code.co_qualname if frames else ""
    return name, bool(user_frames)
