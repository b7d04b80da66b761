"""The end of a call that blocks the simulation's only thread, where virtual time cannot end it."""

from __future__ import annotations

import itertools
import signal
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from jepsen_like.world import threads
from jepsen_like.world.simulation import Simulation
from paxos.runtime.user_code.debuggers import is_debugger_attached
from paxos.runtime.user_code.thread_inspection import read_stack
from paxos.support import simulation as seams

BLOCKED_S_MAX = 20.0
"""The real time that one step may take. Importing a large library takes several seconds."""

_POLLS = 10
_SIGNAL = signal.SIGVTALRM  # pytest-timeout uses SIGALRM


@contextmanager
def interrupt_blocked_calls(simulation: Simulation) -> Iterator[threading.Event]:
    """Fail a run that makes no step for a long time. Yield an event that says whether it did.

    Only the main thread can be interrupted.
    """
    has_ended, was_blocked = threading.Event(), threading.Event()
    if threading.current_thread() is not threading.main_thread():
        yield was_blocked
        return

    def interrupt(_: int, frame: FrameType | None) -> None:
        stacks = [read_stack(each.ident or 0) for each in threads.running]
        frames = itertools.chain(traceback.walk_stack(frame), *stacks)
        modules = {each.f_globals.get("__name__") for each, _ in frames}
        if not (is_debugger_attached() or "bdb" in modules):
            was_blocked.set()
            seams.refuse(
                f"a call that has blocked for {BLOCKED_S_MAX:g} s of real time",
                "use an async lock instead of a threading.Lock, and await something in every loop",
            )

    def watch(thread_id: int) -> None:
        steps, polls = simulation.steps, 0
        while not has_ended.wait(BLOCKED_S_MAX / _POLLS):
            polls = polls + 1 if steps == simulation.steps else 0
            steps = simulation.steps
            if polls and not polls % _POLLS:
                signal.pthread_kill(thread_id, _SIGNAL)

    previous = signal.signal(_SIGNAL, interrupt)
    watcher = threading.Thread(target=watch, args=(threading.get_ident(),), daemon=True)
    watcher.start()
    try:
        yield was_blocked
    finally:
        has_ended.set()
        watcher.join()
        signal.signal(_SIGNAL, previous)
