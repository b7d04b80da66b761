"""One leader process of ``benchmarks.growth``.

It prints a JSON line once its log is filled, and one for each command on standard input: ``round``
times writes, and ``count`` counts their calls. Each leader has its own process, because the cost of
garbage collection depends on the whole heap.
"""

from __future__ import annotations

import argparse
import gc
import json
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from benchmarks.support import hot_path
from benchmarks.support.call_counter import CallCounter
from benchmarks.support.hot_path import LEADER, MACHINES, LeaderDriver, Load, identity
from paxos.service import GC_THRESHOLDS
from paxos.storage import segments

PREPARED = 64
"""The number of slots to prepare per batch."""

PROGRESS_INTERVAL_S = 5.0


class Worker:
    """Measures the writes of a leader.

    Args:
        load: The workload.
        directory: The data directory.
    """

    def __init__(self, load: Load, directory: Path) -> None:
        self._load = load
        log = directory / "log"
        segments.create(log, identity(LEADER))
        # As a serving process does.
        gc.collect()
        self._leading = LeaderDriver(load, segments.open_segments(log, identity(LEADER)))
        gc.freeze()
        gc.set_threshold(*GC_THRESHOLDS)

    def fill(self, entries: int) -> dict[str, Any]:
        """Fill the log, and return the µs per write of the first and the last tenth."""
        slots = max(1, entries // self._load.writes)
        tenth = max(1, slots // 10)
        first = last = 0.0
        reported_at = time.monotonic()
        for start in range(0, slots, PREPARED):
            taken = min(PREPARED, slots - start)
            used = self._run(taken)
            if start < tenth:
                first += used / tenth * min(1.0, (tenth - start) / taken)
            if start + taken > slots - tenth:
                last += used / tenth * min(1.0, (start + taken - slots + tenth) / taken)
            if time.monotonic() > reported_at + PROGRESS_INTERVAL_S:
                reported_at = time.monotonic()
                print(json.dumps({"written": (start + taken) / slots}), flush=True)
        to_us = 1e6 / self._load.writes
        return {"first_us": first * to_us, "last_us": last * to_us, **self._state()}

    def time_writes(self, slots: int) -> dict[str, Any]:
        """Return the CPU µs per write.

        A snapshot in progress is finished first. One that starts during the round counts in part.
        """
        self._finish_snapshot()
        return {"us": self._run(slots) * 1e6 / (slots * self._load.writes), **self._state()}

    def count(self, slots: int) -> dict[str, Any]:
        """Return the calls and the retained memory blocks per write."""
        while True:
            self._finish_snapshot()
            prepared = self._leading.prepare(slots)
            snapshots = self._leading.node.snapshots
            gc.collect()
            blocks = sys.getallocatedblocks()
            with CallCounter(hot_path.__file__) as counter:
                self._leading.run(prepared)
            blocks = sys.getallocatedblocks() - blocks
            if self._leading.node.snapshots == snapshots:
                writes = slots * self._load.writes
                counts = (counter.python, counter.c, blocks)
                names = ("python_calls", "c_calls", "blocks")
                return dict(zip(names, (each / writes for each in counts), strict=True))

    def _run(self, slots: int) -> float:
        prepared = self._leading.prepare(slots)
        before = time.process_time()
        self._leading.run(prepared)
        return time.process_time() - before

    def _finish_snapshot(self) -> None:
        while self._leading.node.saving:
            self._leading.node.take()

    def _state(self) -> dict[str, int]:
        node = self._leading.node
        return {"snapshots": node.snapshots, "slots": node.replica.executor.applied_through}


def main() -> None:
    """Fill the log, then run commands until standard input is closed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--machine", choices=MACHINES)
    for name in ("keys", "entries", "sessions", "submissions", "commands", "slots"):
        parser.add_argument(f"--{name}", type=int)
    options = parser.parse_args()
    load = Load(
        options.machine, options.keys, options.sessions, options.submissions, options.commands
    )
    with tempfile.TemporaryDirectory(dir=Path.cwd()) as directory:
        worker = Worker(load, Path(directory))
        print(json.dumps(worker.fill(options.entries)), flush=True)
        for line in sys.stdin:
            act = worker.count if line.strip() == "count" else worker.time_writes
            print(json.dumps(act(options.slots)), flush=True)


if __name__ == "__main__":
    main()
