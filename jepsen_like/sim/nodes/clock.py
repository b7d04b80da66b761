"""A simulated node's monotonic and wall clocks, with offset, drift and jumps."""

from __future__ import annotations

from paxos.core.ids import Instant, new_instant

EPOCH_US = 1_700_000_000_000_000
"""Wall clock time at the start of a simulation, in microseconds."""


class Clock:
    """Converts between simulation time and one node's clocks.

    Attributes:
        wall_error_us: The injected wall clock error. A positive value means that the clock is
            ahead.
        suspended_us: Total suspend time, which the monotonic clock did not count.
        total_jump_s: The sum of the monotonic clock's forward jumps.
        adjusted_at: Simulation time of the last clock adjustment.
        last_reading: The last reading.
        last_read_at: Simulation time of the last reading.
    """

    def __init__(self, rate: float, offset: float) -> None:
        self._rate = rate
        self._offset = offset
        self.wall_error_us = 0
        self.suspended_us = 0
        self.total_jump_s = 0.0
        self.adjusted_at = 0.0
        self.last_read_at = 0.0
        self.last_reading = self.read(0.0)

    @property
    def rate(self) -> float:
        """Seconds on this clock per second of simulation time."""
        return self._rate

    @property
    def is_drift_free(self) -> bool:
        """Whether the clock has no drift."""
        return self._rate == 1.0

    @property
    def is_accurate(self) -> bool:
        """Whether the wall clock has no injected error, apart from drift."""
        return self.wall_error_us == 0

    def set_wall_clock_error(self, error_us: int, now: float) -> None:
        """Set the wall clock ``error_us`` microseconds ahead."""
        self.wall_error_us = error_us
        self.adjusted_at = now

    def jump(self, seconds: float) -> None:
        """Make the monotonic clock jump forward."""
        self._offset += seconds
        self.total_jump_s += seconds
        self.adjusted_at = self.last_read_at

    def record_suspend(self, seconds: float) -> None:
        """Account for a suspend that just ended, during which the monotonic clock stopped."""
        suspended_s = seconds * self._rate
        self._offset -= suspended_s
        self.suspended_us += int(suspended_s * 1e6)

    def read(self, time: float) -> Instant:
        """Return the clock readings at simulation time ``time``."""
        elapsed = time * self._rate
        wall_us = EPOCH_US + int(elapsed * 1e6) + self.wall_error_us
        self.last_read_at = time
        self.last_reading = new_instant((self._offset + elapsed, wall_us, self.suspended_us))
        return self.last_reading

    def seconds(self, microseconds: int) -> float:
        """Convert a duration measured by this clock to seconds of simulation time."""
        return microseconds / 1e6 / self._rate

    def to_sim_time(self, monotonic: float) -> float:
        """Return the simulation time at which the monotonic clock reads ``monotonic``."""
        return (monotonic - self._offset) / self._rate
