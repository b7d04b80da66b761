"""The command line of the distance benchmark: ``python -m benchmarks.distance --help``."""

from __future__ import annotations

import argparse
import logging
import os
import shutil
import signal
import tempfile
from collections.abc import Iterator, Sequence
from importlib import metadata
from pathlib import Path

from benchmarks.distance import etcd, ours
from benchmarks.distance.link import Link, copy_over_tcp
from benchmarks.peers import network, page
from benchmarks.peers.etcd import SERVER, Etcd
from benchmarks.peers.figures import OURS, Record, Samples
from benchmarks.peers.rounds import watch_other_processes
from benchmarks.support.children import children
from benchmarks.support.machine import description

PARTS = {
    "state": ours.measure_state,
    "etcd": etcd.measure_state,
    "keys": ours.measure_keys,
    "commands": ours.measure_commands,
}

COPY_RATIO_MIN, IMPORT_DELAY_S_MAX = 0.5, 5.0
"""The targets at 150 ms: the share of a TCP copy's rate, and an import's extra seconds."""


def compare_with_targets(samples: Samples) -> Iterator[str]:
    """Yield a line for each target that the run has measured, from the last row of its kind."""
    near, far = (
        {row.partition(",")[0]: seconds[0] for row, seconds in samples.get(name, {}).items()}
        for name in ("0 ms", "150 ms")
    )
    for name in sorted({"backup", "join"} & far.keys()):
        ratio = far["TCP copy"] / far[name]
        yield f"{name} at 150 ms: {ratio:.2f} of the copy's rate (at least {COPY_RATIO_MIN})"
    if "import" in near and "import" in far:
        delay_s = far["import"] - near["import"]
        yield f"import at 150 ms: {delay_s:.1f} s longer (at most {IMPORT_DELAY_S_MAX:g})"


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark, and print its table."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.distance", description="Time bulk transfers over long links."
    )
    parser.add_argument("--round-trips", nargs="+", type=int, default=[0, 150, 600], metavar="MS")
    parser.add_argument("--parts", nargs="+", choices=list(PARTS), default=list(PARTS))
    parser.add_argument("--mbit", type=float, default=100, help="the link's rate per second")
    parser.add_argument(
        "--megabytes",
        type=int,
        default=100,
        help="the state for the targets; the survey uses a fifth",
    )
    parser.add_argument("--keys", type=int, default=20_000, help="the size of the import")
    parser.add_argument("--directory", type=Path, help="where to put the data; not a tmpfs")
    parser.add_argument("--page", action="store_true", help=f"update {page.PAGE_NAME}")
    options = parser.parse_args(arguments)
    if options.megabytes < 2 or options.keys < 100:
        parser.error("--megabytes must be at least 2, and --keys at least 100")
    if reason := network.unavailable():
        parser.error(f"this benchmark needs user namespaces and iproute2: {reason}")
    versions = {OURS: metadata.version(OURS)}
    if "etcd" in options.parts and shutil.which(SERVER) and shutil.which("etcdctl"):
        versions[Etcd.name] = Etcd.version()
    elif "etcd" in options.parts:
        options.parts.remove("etcd")
        print("etcd: not measured, because etcd-server or etcd-client is not installed")
    links = network.Network()
    links.limit(options.mbit)
    os.environ.update(no_proxy="*", NO_PROXY="*", PYTHONPATH=str(page.ROOT))
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # an installed command starts from bytecode
    logging.disable(logging.WARNING)  # an edge warns of the outages that are part of the run
    other_cores = watch_other_processes()
    samples: Samples = {}
    for round_trip_ms in options.round_trips:
        link = Link(links, round_trip_ms)
        runs = [(part, options.keys) for part in ("keys", "commands")]
        runs.insert(0, ("state", max(2, options.megabytes // 5)))
        if round_trip_ms == 150:  # at every distance, the whole state would double the run's time
            runs += [(part, options.megabytes) for part in ("state", "etcd")]
        for part, size in dict.fromkeys(run for run in runs if run[0] in options.parts):
            if part == "state":
                with link.timing(f"TCP copy, {size} MB"):
                    copy_over_tcp(size * 10**6)
            with children("distance", options.directory) as owned:
                PARTS[part](link, owned, size)
        samples[f"{round_trip_ms} ms"] = link.seconds
    record: Record = {
        "rounds": 1,
        "window_s": 0,
        "machine": description(options.directory or Path(tempfile.gettempdir())),
        "versions": versions,
        "other_cores": other_cores(),
        "failures": {},
        "samples": samples,
    }
    print(page.SECTIONS["distance"](record), "", *compare_with_targets(samples), sep="\n")
    page.finish("distance", record, updates_pages=options.page)


if __name__ == "__main__":
    # Stop as on Ctrl-C, so that the servers are stopped too.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    main()
