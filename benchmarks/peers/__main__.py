"""The command line of the comparison: ``python -m benchmarks.peers --help``."""

from __future__ import annotations

import argparse
import signal
import sys
from pathlib import Path

from benchmarks.peers import network, page, wide_area, writes
from benchmarks.peers.figures import DELAY, WIDE_AREA
from benchmarks.peers.run import SYSTEMS, measure


def main() -> None:
    """Run the comparison."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.peers",
        description="Compare multipaxos with its peers: three servers each, on loopback.",
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    parser.add_argument("systems", nargs="*", metavar="system", help=f"of {', '.join(SYSTEMS)}")
    parser.add_argument("--rounds", type=int, default=5, help="figures are medians over rounds")
    parser.add_argument("--seconds", type=float, default=1.5, help="per measurement")
    parser.add_argument("--directory", type=Path, help="where to put the data; not a tmpfs")
    parser.add_argument("--page", action="store_true", help=f"update {page.PAGE_NAME}")
    parser.add_argument(
        "--wide-area", action="store_true", help="measure three distant sites instead"
    )
    parser.add_argument("--writes", action="store_true", help="measure only write rates")
    parser.add_argument(
        "--release", type=Path, help="with --writes: also measure this wheel or source directory"
    )
    parser.add_argument(
        "--busy", action="store_true", help="with --writes: run a busy process on each core"
    )
    options = parser.parse_args()
    if (options.release or options.busy) and not options.writes:
        parser.error("--release and --busy need --writes")
    if options.writes and (options.page or options.wide_area):
        parser.error("--writes excludes --page and --wide-area")
    if sys.platform != "linux":
        parser.error("this benchmark measures CPU use per process, which needs Linux")
    known = wide_area.SYSTEMS if options.wide_area else SYSTEMS
    unknown = set(options.systems) - known.keys()
    if unknown:
        parser.error(f"unknown: {', '.join(unknown)}")
    reason = network.unavailable()
    arguments = (options.systems or [*known], options.rounds, options.seconds, options.directory)
    if options.writes:
        record = writes.measure(*arguments, options.release, is_busy=options.busy)
        print(writes.section(record))
    elif options.wide_area:
        if reason:
            parser.error(f"--wide-area needs to delay packets: {reason}")
        record = wide_area.measure(*arguments, network.Network())
        print(page.wide_area_section(record))
    else:
        record = measure(*arguments, None if reason else network.Network().delayed)
        if reason:
            record["failures"][DELAY] = [f"not measured: {reason}"]
        print(page.section(record))
        print(f"\nTargets: {page.missed(record['samples'])}")
    page.finish(WIDE_AREA if options.wide_area else "peers", record, updates_pages=options.page)


if __name__ == "__main__":
    # Exit through an exception, so that the servers are stopped too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    main()
