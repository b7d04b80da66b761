"""Writes per second at an embedded leader and follower, in turns with an earlier release.

    python -m benchmarks.regression "$(python -m tests.golden.release latest)"

Each round bootstraps two clusters of three processes on loopback, each at the highest feature level
of its code. They take short turns, because the speed of a shared host can halve within seconds.
The command fails if this tree is slower than ``RATIO_MIN`` allows in any row.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import zipfile
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import product
from pathlib import Path
from statistics import median

import trio

from benchmarks.embedded import NODES, ask, find_leader
from benchmarks.peers.figures import Samples
from benchmarks.peers.page import ROOT
from benchmarks.support.children import ClusterFailed
from benchmarks.support.progress import log_progress
from paxos.testing.processes import free_base_port, replica_processes

RELEASE, TREE = "release", "this tree"
LEVELS = (1, 16, 64, 256, 1024)
"""Numbers of writes in flight."""

RATIO_MIN = 0.97
WORKER = ROOT / "benchmarks" / "workers" / "regression.py"
TURN_S = 0.15

Turn = Callable[[str, int], Awaitable[float]]
"""Writes at the node with a role, with a number in flight, and returns the writes per second."""


@asynccontextmanager
async def open_cluster(code: Path, directory: Path) -> AsyncIterator[Turn]:
    """Run three replicas of the package below ``code``."""
    # -P keeps the working directory, which may be this tree, off the module path.
    python = ["env", f"PYTHONPATH={code}", sys.executable, "-P"]
    port = free_base_port(len(NODES))
    options = ["--replicas", str(len(NODES)), "--base-port", str(port)]
    init = [*python, "-m", "paxos.cli", "init", str(directory / "cluster"), *options]
    await trio.run_process(init, capture_stdout=True)

    def command(node: int) -> list[str]:
        config = directory / "cluster" / "cluster.toml"
        return [*python, str(WORKER), str(code), str(config), str(node)]

    async with replica_processes(command, directory, accepts_requests=True) as processes:
        await processes.start_all(NODES)
        leader = await find_leader(processes)
        follower = next(node for node in NODES if node != leader)

        async def turn(role: str, in_flight: int) -> float:
            node = leader if role == "leader" else follower
            response = await ask(processes, node, in_flight=in_flight, seconds=TURN_S)
            if await find_leader(processes) != leader:
                raise ClusterFailed(f"node {leader} of {code} lost the leadership during the load")
            return float(response["writes_per_s"])

        yield turn


async def measure(
    code: Mapping[str, Path], parent: Path | None, rounds: int, pairs: int, levels: Sequence[int]
) -> Samples:
    """Return the writes per second of every turn."""
    samples: Samples = {name: {} for name in code}
    order = list(code)
    for number in range(rounds):
        log_progress(f"round {number + 1} of {rounds}")
        order.reverse()
        async with AsyncExitStack() as stack:
            turns = {}
            for name in order:
                directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent)))
                turns[name] = await stack.enter_async_context(open_cluster(code[name], directory))
            for role, count in product(("leader", "follower"), levels):
                row = f"at the {role}, {count} in flight"
                for name in order:
                    await turns[name](role, count)  # warm-up
                for name in order * pairs:
                    samples[name].setdefault(row, []).append(await turns[name](role, count))
    return samples


def ratios(samples: Samples) -> dict[str, float]:
    """Return the median ratio of this tree to the release. Pairing the turns cancels drift."""
    return {
        row: median(new / old for new, old in zip(samples[TREE][row], rates, strict=True))
        for row, rates in samples[RELEASE].items()
    }


def table(samples: Samples) -> str:
    """Return a Markdown table with the median rates and their ratio."""
    lines = [f"| writes/s | {RELEASE} | {TREE} | ratio |", "|---|---|---|---|"]
    for row, ratio in ratios(samples).items():
        old, new = (median(samples[name][row]) for name in (RELEASE, TREE))
        lines.append(f"| {row} | {old:,.0f} | {new:,.0f} | {ratio:.3f} |")
    return "\n".join(lines)


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the comparison."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("wheel", type=Path, help="from `python -m tests.golden.release VERSION`")
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--pairs", type=int, default=10, help="of turns, per row and round")
    parser.add_argument("--in-flight", type=int, nargs="+", default=LEVELS, metavar="N")
    parser.add_argument("--directory", type=Path, help="where to put the logs; not a tmpfs")
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory() as unpacked:
        with zipfile.ZipFile(options.wheel) as wheel:
            wheel.extractall(unpacked)
        code = {RELEASE: Path(unpacked), TREE: ROOT}
        samples = trio.run(
            measure, code, options.directory, options.rounds, options.pairs, options.in_flight
        )
    print(table(samples))
    if slow := [row for row, ratio in ratios(samples).items() if ratio < RATIO_MIN]:
        raise SystemExit(f"the ratio is below {RATIO_MIN} {'; '.join(slow)}")


if __name__ == "__main__":
    main()
