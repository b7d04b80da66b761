"""The clock of a node's event loop, which must keep running while a test uses freezegun.

freezegun stops trio's default clock, so no timeout would expire. It also moves that clock by
decades when it starts and ends.
"""

from __future__ import annotations

import sys
from collections.abc import Callable

import trio

from paxos.clocks import monotonic
from paxos.core.errors import ConfigurationInvalid

_JUMP_MIN_S = 86_400  # no pause between two readings is that long
_FROZEN_REASON = (
    "freezegun has taken over trio's clock, so this node could not measure time. Call"
    " freezegun.configure(extend_ignore_list=['trio']) first, or use paxos.blocking or asyncio,"
    " whose nodes have their own clock"
)


class RealClock(trio.abc.Clock):
    """The clock of the event loops that this library starts."""

    current_time = staticmethod(monotonic)

    def start_clock(self) -> None:
        """Do nothing, because the clock always runs."""

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Return the seconds until ``deadline``."""
        return deadline - monotonic()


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
