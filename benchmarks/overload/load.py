"""A closed loop that counts outcomes. It runs in asyncio and in trio."""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Literal

Outcome = Literal["done", "refused", "unknown"]
BULK_BYTES = 900_000

PATIENT_TIMEOUT_S = 60.0
"""For requests that may outlast the default: four bulk writes occupy 2 Mbit/s for 14 s."""


class ClosedLoop:
    """Repeats an operation until it has started ``count`` times, or ``seconds`` have passed."""

    def __init__(
        self,
        operation: Callable[[], Awaitable[Outcome]],
        count: float = math.inf,
        seconds: float = math.inf,
    ) -> None:
        self.outcomes = Counter[str]()
        self._operation = operation
        self._remaining = count
        self._deadline = time.monotonic() + seconds

    async def run(self) -> None:
        """Keep one operation in flight. Run it in several tasks for more."""
        while self._remaining > 0 and time.monotonic() < self._deadline:
            self._remaining -= 1
            outcome = await self._operation()
            self.outcomes[outcome] += 1
