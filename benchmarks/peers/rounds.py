"""Runs systems in turns, and collects their results and failures in a record."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import gettempdir

from benchmarks.peers.figures import Record
from benchmarks.support.children import ClusterFailed
from benchmarks.support.machine import busy_s, description, own_s
from benchmarks.support.progress import log_progress

Results = Mapping[str, float]
"""Measured values, by row."""


def run_rounds(
    names: Sequence[str],
    turn: Callable[[str], Iterable[Results]],
    rounds: int,
    window_s: float,
    parent: Path | None,
) -> Record:
    """Give every system one turn per round. Each round starts with a different system.

    A system that fails loses only the rest of that turn. The caller fills in the versions.

    Args:
        names: The systems.
        turn: Measures the named system once.
        rounds: The number of rounds.
        window_s: The duration of each measurement, for the record.
        parent: The directory that holds the servers' data, for the record.
    """
    record: Record = {
        "rounds": rounds,
        "window_s": window_s,
        "machine": description(parent or Path(gettempdir())),
        "versions": {},
        "other_cores": 0.0,
        "failures": {},
        "samples": {name: {} for name in names},
    }
    began, other_cores = time.monotonic(), watch_other_processes()
    for number in range(rounds):
        first = number % max(len(names), 1)
        for name in (*names[first:], *names[:first]):
            log_progress(
                f"round {number + 1} of {rounds}, {name}, at {time.monotonic() - began:.0f} s"
            )
            os.sync()  # the previous turn's unwritten data must not slow this one down
            with _recording_failure(record, name):
                for results in turn(name):
                    for row, value in results.items():
                        record["samples"][name].setdefault(row, []).append(round(value, 4))
                        log_progress(f"  {row}: {value:,.5g}")
    record["other_cores"] = other_cores()
    return record


def watch_other_processes() -> Callable[[], float]:
    """Return a function that tells how many cores other processes have used since, on average.

    A child of this process counts as another process until it has ended.
    """
    began, busy, own = time.monotonic(), busy_s(), own_s()

    def other_cores() -> float:
        others_s = busy_s() - busy - (own_s() - own)
        return round(max(0.0, others_s) / (time.monotonic() - began), 2)

    return other_cores


@contextmanager
def _recording_failure(record: Record, name: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:  # noqa: BLE001 - one system's failure must not end the whole run
        text = str(error) if isinstance(error, ClusterFailed) else repr(error)
        record["failures"].setdefault(name, []).append(text)
        log_progress(f"  failed: {text}")
