"""The write rates alone: a quick comparison with the peers or a release, also on a busy host."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from os import sched_getaffinity
from pathlib import Path

from benchmarks.peers import page
from benchmarks.peers.figures import (
    OURS,
    PEERS,
    SECURE_RATES,
    SHARED_WRITES,
    WRITES,
    Record,
    figure,
    ratio,
)
from benchmarks.peers.ours import OursFromPeers
from benchmarks.peers.rounds import Results, run_rounds
from benchmarks.peers.run import SYSTEMS, WARM_UPS_S, fill, put_load, secure_turn
from benchmarks.peers.servers import Servers, Store, running_on
from benchmarks.support.children import children

RELEASE = "release"
LOADS = (*WRITES, *SHARED_WRITES)


def measure(
    names: Sequence[str],
    rounds: int,
    window_s: float,
    parent: Path | None,
    release: Path | None,
    *,
    is_busy: bool,
) -> Record:
    """Measure those of the named systems that are installed; see ``run.measure``.

    Args:
        names: Keys of ``SYSTEMS``.
        rounds: The number of turns per system.
        window_s: The duration of each measurement.
        parent: The directory for the servers' data, or None for the temporary directory.
        release: The wheel or source directory of a release that takes turns too.
        is_busy: Whether a process spins on each core meanwhile.
    """
    missing = {name: what for name in names if (what := SYSTEMS[name].missing())}
    stores: dict[str, Callable[[Path], Store]] = {
        name: OursFromPeers if name == OURS else SYSTEMS[name]
        for name in names
        if name not in missing
    }
    if release is not None:
        stores[RELEASE] = partial(OursFromPeers, source=release)

    def turn(name: str) -> Iterator[Results]:
        with children(name, parent) as owned:
            servers = Servers(stores[name](owned.directory), owned)
            fill(servers)
            if name in WARM_UPS_S:
                put_load(servers, WRITES[-2], WARM_UPS_S[name])
            for load in reversed(LOADS):
                yield {load.row: put_load(servers, load, window_s)[load.row]}
        yield from secure_turn(name, window_s, parent)

    with children("busy", parent) as spinners:
        for core in sched_getaffinity(0) if is_busy else ():
            with running_on({core}):
                spinners.serve(f"core-{core}", [sys.executable, "-c", "while True: pass"])
        record = run_rounds([*stores], turn, rounds, window_s, parent)
    record["versions"] = {
        name: SYSTEMS[name].version() for name in (OURS, *PEERS) if name in stores
    }
    record["failures"] |= {name: [f"not installed: {', '.join(missing[name])}"] for name in missing}
    return record


def section(record: Record) -> str:
    """Return the table of rates, with our ratio to the best measured peer and to the release."""
    samples = record["samples"]
    rows = []
    for row in (*(load.row for load in LOADS), *SECURE_RATES):
        peers = [each for each in PEERS if figure(samples, each, row)]
        rates = (page.number(figure(samples, each, row), "") for each in samples)
        ratios = (ratio(samples, row, peers) if peers else None, ratio(samples, row, [RELEASE]))
        rows.append([row, *rates, *map(page.times, ratios)])
    heads = ["", *samples, "ratio to the best peer", "ratio to the release"]
    return f"{page.measured_on(record)}\n\n{page.table(heads, rows)}"
