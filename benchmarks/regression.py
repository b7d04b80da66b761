"""Writes per second at an embedded leader and follower, in turns with an earlier release.

    python -m benchmarks.regression tests/golden/multipaxos-0.7.0-py3-none-any.whl

Each turn bootstraps a new cluster of three processes on loopback, at the highest feature level of
its code. The command fails if this tree is slower than ``RATIO_MIN`` allows in any row.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import zipfile
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from statistics import median

import trio

from benchmarks.children import ClusterFailed
from benchmarks.embedded import NODES, WARM_UP_S, ask, find_leader
from benchmarks.peers.figures import Samples
from benchmarks.peers.rounds import Results, run_rounds
from paxos.testing.processes import free_base_port, replica_processes

RELEASE, TREE = "release", "this tree"
LEVELS = (1, 16, 64, 256)
"""Numbers of writes in flight."""

RATIO_MIN = 0.97
WORKER = Path(__file__).resolve().with_name("regression_worker.py")


async def measure(code: Path, directory: Path, seconds: float) -> Results:
    """Run three replicas of the package below ``code``. Return writes per second, by row."""
    # -P keeps the working directory, which may be this tree, off the module path.
    python = ["env", f"PYTHONPATH={code}", sys.executable, "-P"]
    port = free_base_port(len(NODES))
    options = ["--replicas", str(len(NODES)), "--base-port", str(port)]
    init = [*python, "-m", "paxos.cli", "init", str(directory / "cluster"), *options]
    await trio.run_process(init, capture_stdout=True)

    def command(node: int) -> list[str]:
        config = directory / "cluster" / "cluster.toml"
        return [*python, str(WORKER), str(code), str(config), str(node)]

    rates = {}
    async with replica_processes(command, directory, accepts_requests=True) as processes:
        await processes.start_all(NODES)
        leader = await find_leader(processes)
        follower = next(node for node in NODES if node != leader)
        for role, node in (("leader", leader), ("follower", follower)):
            for count in LEVELS:
                load = partial(ask, processes, node, in_flight=count)
                await load(seconds=min(WARM_UP_S, seconds))
                response = await load(seconds=seconds)
                if await find_leader(processes) != leader:
                    raise ClusterFailed(f"node {leader} lost the leadership during the load")
                rates[f"at the {role}, {count} in flight"] = response["writes_per_s"]
    return rates


def ratios(samples: Samples) -> dict[str, float]:
    """Return the median ratio of this tree to the release. Pairing the rounds cancels drift."""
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
    parser.add_argument("wheel", type=Path, help="the release's wheel, as in tests/golden")
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--seconds", type=float, default=1.5, help="per measurement")
    parser.add_argument("--directory", type=Path, help="where to put the logs; not a tmpfs")
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory() as unpacked:
        with zipfile.ZipFile(options.wheel) as wheel:
            wheel.extractall(unpacked)
        code = {RELEASE: Path(unpacked), TREE: WORKER.parents[1]}

        def turn(name: str) -> Iterator[Results]:
            with tempfile.TemporaryDirectory(dir=options.directory) as directory:
                yield trio.run(measure, code[name], Path(directory), options.seconds)

        record = run_rounds(tuple(code), turn, options.rounds, options.seconds, options.directory)
    if record["failures"]:
        raise SystemExit(f"some turns failed: {record['failures']}")
    print(f"{table(record['samples'])}\n\nOther processes used {record['other_cores']} cores.")
    if slow := [row for row, ratio in ratios(record["samples"]).items() if ratio < RATIO_MIN]:
        raise SystemExit(f"the ratio is below {RATIO_MIN} {'; '.join(slow)}")


if __name__ == "__main__":
    main()
