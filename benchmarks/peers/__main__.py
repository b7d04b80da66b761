"""The command line of the comparison: ``python -m benchmarks.peers --help``."""

from __future__ import annotations

import argparse
import signal
import sys
from pathlib import Path

from benchmarks.peers import page
from benchmarks.peers.run import SYSTEMS, measure


def main() -> None:
    """Run the comparison."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.peers",
        description="Measure this project beside its peers: three servers each, on loopback.",
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    parser.add_argument("systems", nargs="*", metavar="system", help=f"of {', '.join(SYSTEMS)}")
    parser.add_argument("--rounds", type=int, default=5, help="figures are medians of these")
    parser.add_argument("--seconds", type=float, default=1.5, help="that each load is measured")
    parser.add_argument("--directory", type=Path, help="where data is kept: on the disk meant")
    parser.add_argument("--page", action="store_true", help=f"write {page.PAGE_NAME}")
    options = parser.parse_args()
    if sys.platform != "linux":
        parser.error("this benchmark measures CPU use per process, which needs Linux")
    unknown = set(options.systems) - SYSTEMS.keys()
    if unknown:
        parser.error(f"unknown: {', '.join(unknown)}")
    record = measure(
        options.systems or [*SYSTEMS], options.rounds, options.seconds, options.directory
    )
    print(page.section(record))
    print(f"\nTargets: {page.missed(record['samples'])}")
    if options.page:
        page.write(record)
    if record["failures"]:
        sys.exit(1)


if __name__ == "__main__":
    # So that being stopped ends the servers too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    main()
