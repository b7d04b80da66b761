"""The discrete-event scheduler: simulated time, the event queue and the trace.

Events run in time order, and simultaneous events run in the order in which they were scheduled.
Nothing depends on a real clock, global randomness or hash order, so a seed always produces a
byte-identical trace (invariant 15).
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

from jepsen_like.sim.invariants.violation import Violation
from jepsen_like.sim.runs.plan import Plan

TraceSink = Callable[[str], None]

EVENTS_PER_INSTANT_MAX = 20_000
"""The limit on events at one simulated instant.

Exceeding it indicates a livelock, such as a deadline stuck in the past.
"""


class World:
    """The clock, event queue and trace of one run.

    Args:
        seed: Determines every random choice.
        plan: The parameters of the run.
        sink: Receives the trace line by line, or None to disable tracing, which is faster.
    """

    def __init__(self, seed: int, plan: Plan, sink: TraceSink | None) -> None:
        self.seed = seed
        self.plan = plan
        self.now = 0.0
        self.rng = random.Random(seed * 7919 + 1)
        self.effects: Counter[str] = Counter()  # number of effects per fault type
        self.deliveries = 0
        self.tracing = sink is not None
        self._sink = sink
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._sequence = 0
        self._events_this_instant = 0  # events run at the current instant

    def at(self, when: float, callback: Callable[..., None], *arguments: Any) -> None:
        """Schedule ``callback(*arguments)`` at time ``when``, or now if that time has passed."""
        self._sequence += 1
        heappush(self._heap, (max(when, self.now), self._sequence, callback, arguments))

    def after(self, delay: float, callback: Callable[..., None], *arguments: Any) -> None:
        """Schedule ``callback(*arguments)`` in ``delay`` seconds."""
        self._sequence += 1
        heappush(self._heap, (self.now + delay, self._sequence, callback, arguments))

    def step(self) -> None:
        """Run the earliest event."""
        self.advance(self.now)

    def advance(self, until: float) -> None:
        """Run events up to and including the first one at or after ``until``.

        Raises:
            Violation: An invariant is violated, or time stops advancing.
        """
        heap = self._heap
        now = -1.0
        while now < until:
            now, _, callback, arguments = heappop(heap)
            if now > self.now:
                self.now, self._events_this_instant = now, 0
            else:
                self._events_this_instant += 1
                if self._events_this_instant > EVENTS_PER_INSTANT_MAX:
                    text = (
                        f"simulated time does not advance; last callback: {callback.__qualname__}"
                    )
                    raise Violation(13, text)
            callback(*arguments)

    def trace(self, line: str) -> None:
        """Write one line of the trace. Callers on hot paths check ``tracing`` first."""
        if self._sink is not None:
            self._sink(f"{self.now:11.6f} {line}")
