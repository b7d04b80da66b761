"""The clock of a node's event loop, which must keep running while a test uses freezegun.

freezegun stops trio's default clock, so no timeout would expire. It also moves that clock by
decades when it starts and ends. For a debugger, the clock can also leave out pauses of the loop.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable

import trio

from paxos.core.errors import ConfigurationInvalid
from paxos.support.clocks import monotonic

_JUMP_MIN_S = 86_400  # no pause between two readings is that long
_FROZEN_REASON = (
    "freezegun has taken over trio's clock, so this node could not measure time. Call"
    " freezegun.configure(extend_ignore_list=['trio']) first, or use paxos.blocking or asyncio,"
    " whose nodes have their own clock"
)

PAUSE_S_MAX = 0.2
"""How much of a pause counts on a clock that ignores pauses."""


class PausingTime:
    """A monotonic time that stops while the thread that created it does not read it.

    An event loop reads its clock in every iteration, so this time pauses at a breakpoint.
    Any thread may read it.
    """

    def __init__(self) -> None:
        self._thread_id = threading.get_ident()
        # The time that was left out so far, and the value at which the clock stops next. They are
        # one attribute, so that another thread never sees only one of them change.
        self._state = (0.0, monotonic() + PAUSE_S_MAX)

    def __call__(self) -> float:
        """Return the time in seconds."""
        skipped_s, limit = self._state
        real = monotonic()
        now = min(real - skipped_s, limit)
        if threading.get_ident() == self._thread_id:
            self._state = (real - now, now + PAUSE_S_MAX)
        return now


class RealClock(trio.abc.Clock):
    """The clock of the event loops that this library starts."""

    current_time: Callable[[], float] = staticmethod(monotonic)

    def start_clock(self) -> None:
        """Do nothing, because the clock always runs."""

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Return the seconds until ``deadline``."""
        return deadline - monotonic()


def ignore_pauses() -> None:
    """Stop the running event loop's clock whenever the loop is blocked, as by a debugger.

    Call it before any node or client has started in the loop. It does nothing in a trio program's
    own loop, whose clock is not ours to change.
    """
    clock = trio.lowlevel.current_clock()
    if isinstance(clock, RealClock) and not isinstance(clock.current_time, PausingTime):
        clock.current_time = now = PausingTime()
        # An idle loop must wake up in time, or its sleep would count as a pause.
        vars(clock)["deadline_to_sleep_time"] = lambda due: min(due - now(), PAUSE_S_MAX / 2)


def is_real_time(loop_time: Callable[[], float]) -> bool:
    """Whether a clock's ``current_time`` neither ignores pauses nor is a ``MockClock``'s."""
    is_virtual = hasattr(getattr(loop_time, "__self__", None), "autojump_threshold")
    return not (is_virtual or isinstance(loop_time, PausingTime))


def make_clock_reader() -> Callable[[], float]:
    """Return a function with which any thread can read the running event loop's clock.

    Raises:
        ConfigurationInvalid: freezegun has stopped the clock. The function raises it too, if
            freezegun starts or ends later.
    """
    clock = trio.lowlevel.current_clock()
    if "freezegun" not in sys.modules or type(clock).__name__ != "SystemClock":
        return clock.current_time
    # Many readings, because two in a row can be within the resolution of a running clock.
    if len({clock.current_time() for _ in range(100)}) == 1:
        raise ConfigurationInvalid(_FROZEN_REASON)
    offset = clock.current_time() - monotonic()

    def read() -> float:
        now = clock.current_time()
        if abs(now - monotonic() - offset) > _JUMP_MIN_S:
            raise ConfigurationInvalid(_FROZEN_REASON)
        return now

    return read
