"""CPU time of a command on a ``typed.SortedMap`` with 1,000 and with 1,000,000 items.

``python -m benchmarks.sorted_map``. The two sizes run in turns, and the median round counts.
"""

from __future__ import annotations

import gc
import random
import statistics
import time
from dataclasses import dataclass, field
from itertools import islice

from paxos import Stamp, typed

SIZES = (1_000, 1_000_000)
ROUNDS, COMMANDS = 21, 500
SPACING = 1_000  # between the initial keys


@dataclass
class Job:
    attempts: int = 0


@dataclass
class Jobs(typed.State):
    queue: typed.SortedMap[int, Job] = field(default_factory=typed.SortedMap)


@dataclass(frozen=True)
class InsertAndPop(typed.Command[Jobs, None]):
    key: int

    def apply(self, state: Jobs, at: Stamp) -> None:
        state.queue[self.key] = Job()
        state.queue.popitem()


@dataclass(frozen=True)
class ScanAndUpdate(typed.Command[Jobs, None]):
    key: int

    def apply(self, state: Jobs, at: Stamp) -> None:
        for _, job in islice(state.queue.scan(self.key), 10):
            job.attempts += 1


def main() -> None:
    """Print the table."""
    machines = {size: typed.Machine(Jobs, InsertAndPop, ScanAndUpdate) for size in SIZES}
    for size, machine in machines.items():
        machine.state = Jobs(typed.SortedMap((n * SPACING, Job()) for n in range(size)))
    gc.freeze()
    rng, at = random.Random(1), Stamp(1, 0, 0)
    print("| command | 1,000 items, µs | 1,000,000 items, µs | ratio |\n|---|--:|--:|--:|")
    for command in (ScanAndUpdate, InsertAndPop):
        times: dict[int, list[float]] = {size: [] for size in SIZES}
        for turn in range(ROUNDS):
            for size, machine in machines.items():
                # Inserted keys rise with each round, as the times of a timer heap do.
                first = turn * COMMANDS * SPACING if command is InsertAndPop else 0
                keys = [first + rng.randrange(size * SPACING) for _ in range(COMMANDS)]
                requests = [typed.request_bytes(command(key)) for key in keys]
                began = time.process_time()
                for request in requests:
                    machine.apply(request, at)
                times[size].append((time.process_time() - began) / COMMANDS * 1e6)
        small, large = (statistics.median(times[size]) for size in SIZES)
        print(f"| {command.__name__} | {small:.1f} | {large:.1f} | {large / small:.2f} |")


if __name__ == "__main__":
    main()
