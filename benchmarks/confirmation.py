"""The cost of confirming results: embedded writes per second without it, and with it always on.

The service and the load are those of ``benchmarks.embedded``. The modes run in turns, each time on
a new cluster, because a restart would activate confirmation. A run takes about a minute.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median

import trio

import paxos
from benchmarks.embedded import TIMEOUT_S, measure_rate, open_workers
from benchmarks.peers.figures import OURS, Record, embedded_rate
from benchmarks.peers.rounds import Results, run_rounds
from benchmarks.support.children import ClusterFailed
from paxos import cluster
from paxos.core.serving.policy import ALWAYS_CONFIRM, POLICY_MACHINE, policy_command

MODES = INACTIVE, ALWAYS = ("inactive", "always")
IN_FLIGHT = (1, 64)


async def is_in_mode(urls: Sequence[str], mode: str) -> bool:
    """Return whether every node reports this mode."""
    statuses = [(await paxos.node_status(url))["confirmation"] for url in urls]
    return all(each and bool(each["reason"]) == (mode == ALWAYS) for each in statuses)


async def measure(mode: str, directory: Path, seconds: float) -> Results:
    """Return the writes per second of a new cluster for each number in flight."""
    rates = {}
    async with open_workers(OURS, directory) as processes:
        urls = [node.url for node in cluster.load(directory / "cluster.toml").nodes]
        if mode == ALWAYS:
            async with paxos.open_client(urls, timeout=TIMEOUT_S) as client:
                await client.submit(POLICY_MACHINE, policy_command(add=[ALWAYS_CONFIRM]))
        with trio.fail_after(TIMEOUT_S):
            while True:
                if await is_in_mode(urls, mode):
                    break
                await trio.sleep(0.1)
        for count in IN_FLIGHT:
            rates[embedded_rate(count)] = await measure_rate(processes, count, seconds)
            if not await is_in_mode(urls, mode):
                raise ClusterFailed(f"the nodes left the mode {mode!r} during the measurement")
    return rates


def format_table(record: Record) -> str:
    """Return the medians, their ranges and their ratios as Markdown."""
    lines = [f"| | {INACTIVE} | {ALWAYS} | ratio |", "|---|--:|--:|--:|"]
    for row in map(embedded_rate, IN_FLIGHT):
        inactive, always = samples = [record["samples"][mode][row] for mode in MODES]
        cells = [f"{median(each):,.0f} ({min(each):,.0f} to {max(each):,.0f})" for each in samples]
        lines.append(f"| {row} | {' | '.join(cells)} | {median(always) / median(inactive):.2f} |")
    return "\n".join(lines)


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.5, help="per measurement")
    parser.add_argument("--directory", type=Path, help="where to put the logs; not a tmpfs")
    options = parser.parse_args(arguments)
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")

    def turn(mode: str) -> Iterator[Results]:
        with tempfile.TemporaryDirectory(dir=options.directory) as directory:
            yield trio.run(measure, mode, Path(directory), options.seconds)

    record = run_rounds(MODES, turn, options.rounds, options.seconds, options.directory)
    if record["failures"]:
        raise SystemExit(f"some turns failed: {record['failures']}")
    print(format_table(record))
    print(f"\nMedians and ranges of {options.rounds} rounds of {options.seconds:g} s.")
    print(f"Other processes used {record['other_cores']} cores.")


if __name__ == "__main__":
    main()
