"""The user's source lines behind a failure, a refused call or a task that waits forever."""

from __future__ import annotations

import asyncio
import inspect
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator
from types import FrameType
from typing import Any

import trio

from jepsen_like.world import threads
from jepsen_like.world.process import Process
from paxos.runtime.user_code.thread_inspection import read_stack

IsOwn = Callable[[str], bool]
"""Whether a source file is the user's."""

_RUNTIME_PACKAGES = ("anyio", "jepsen_like", "paxos", "statemachines", "trio")

_Frames = Iterable[tuple[FrameType, int]]


def format_own(frames: _Frames, is_own: IsOwn) -> str:
    """Format the user's frames of a stack, which begins with the outermost."""
    own = [each for each in frames if is_own(each[0].f_code.co_filename)]
    return "".join(traceback.StackSummary.extract(iter(own)).format()).rstrip()


def format_caller(process: Process, is_own: IsOwn) -> str:
    """Format the user's part of the running stack, or else that of the nearest creator task."""
    places = (format_own(frames, is_own) for frames in _iter_stacks(process))
    return "\n".join(filter(None, (next(filter(None, places), ""), _name_library(is_own))))


def _name_library(is_own: IsOwn) -> str:
    """Say which library has made the running call, unless the user's code has."""
    for frame in list_running_frames():
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if is_own(frame.f_code.co_filename):
            break
        if package not in sys.stdlib_module_names and package not in _RUNTIME_PACKAGES:
            return (
                f"The call comes from {package}, in {frame.f_code.co_filename}:{frame.f_lineno}. If"
                " the test does not need that library, as with telemetry, skip its setup."
            )
    return ""


def list_running_frames() -> list[FrameType]:
    """Return the frames of the running trio task or worker thread, the innermost first."""
    if threads.running:  # the watchdog asks from the simulation's thread
        return [frame for frame, _ in reversed(read_stack(threads.running[-1].ident or 0))]
    frames, outermost = [], trio.lowlevel.current_task().coro.cr_frame
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        frames.append(frame)
        if frame is outermost:
            break  # the frames beyond are those that have started the run
    return frames


def _iter_stacks(process: Process) -> Iterator[_Frames]:
    yield ((frame, frame.f_lineno) for frame in reversed(list_running_frames()))
    if threads.running:
        return
    if process.loop is not None and process.is_in_asyncio:
        task = asyncio.current_task()
        while task is not None and (task := process.loop.creators.get(task)) is not None:
            yield _iter_awaited(task.get_coro())
    else:
        child = trio.lowlevel.current_task()
        while child.parent_nursery is not None:
            child = child.parent_nursery.parent_task
            yield child.iter_await_frames()


def format_waiting(
    process: Process, trio_tasks: Iterable[trio.lowlevel.Task], is_own: IsOwn
) -> str:
    """Format the distinct places at which the user's tasks in a process wait."""
    coroutines = [task.coro for task in trio_tasks]
    if process.loop is not None:
        coroutines += [task.get_coro() for task in process.loop.creators]  # type: ignore[misc]
    places = (format_own(_iter_awaited(each), is_own) for each in coroutines)
    return "\n".join(dict.fromkeys(filter(None, places)))


def _iter_awaited(coroutine: Any) -> Iterator[tuple[FrameType, int]]:
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame, frame.f_lineno
        coroutine = coroutine.cr_await
