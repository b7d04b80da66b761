"""The cost of an archive: write throughput with and without one, and a restore against a restart.

``python -m benchmarks.archive`` exits with status 1 if it misses a goal. For writes, it alternates
between two clusters, because the noise is larger than the effect. ``--archive`` can name a bucket,
which is used with the ``AWS_`` variables and is not cleaned up.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from collections.abc import Iterable, Sequence
from itertools import cycle, islice
from statistics import mean, stdev

import trio

import paxos
from benchmarks.support.children import ClusterFailed
from benchmarks.support.cluster import Cluster, load_average, temporary_cluster, wait_until
from benchmarks.support.writers import writing
from paxos import cluster as cluster_file
from paxos.archive.files import ClusterArchive
from statemachines.edge_config.client import put_command

WRITE_RATIO_MIN, RESTORE_RATIO_MAX = 0.95, 2.0
CONNECTIONS, OUTSTANDING = 4, 64
WARMUP_S = 1.0
NO_SNAPSHOTS = {"snapshot_log_bytes": 2**40, "snapshot_entries": 2**40}


def start(cluster: Cluster, archive: str) -> None:
    """Start the nodes with an archive, or without one if it is empty."""
    if archive:
        os.environ["PAXOS_ARCHIVE"] = archive
    else:  # a new node refuses a variable that is set but empty
        os.environ.pop("PAXOS_ARCHIVE", None)
    cluster.serve_all()


def wait_for_archive(cluster: Cluster) -> None:
    """Wait until no node has work left, which would otherwise slow the next turn."""

    def is_idle() -> bool:
        archives = [node["archive"] for node in cluster.statuses() if node["archive"]]
        # An archive that waits for a snapshot reports that, but only needs time.
        errors = [each["error"] for each in archives if "until a snapshot" not in each["error"]]
        if error := next(filter(None, errors), ""):
            raise ClusterFailed(error)
        return not any(each["lag_s"] for each in archives)

    wait_until(120, is_idle, "current archive")


async def writes_per_s(cluster: Cluster, seconds: float) -> float:
    """Return the throughput of one turn at full load."""
    commands = cycle([put_command(f"site-{n % 50}/{n}", b"x" * 64) for n in range(1000)])
    urls = list(cluster_file.load(cluster.config).urls.values())
    async with writing(urls, commands, CONNECTIONS, OUTSTANDING) as writers:
        await trio.sleep(WARMUP_S)
        began = time.monotonic()
        await trio.sleep(seconds)
        return writers.phase(began, time.monotonic()).writes_per_s


def measure_writes(archive: str, pairs: int, seconds: float) -> list[float]:
    """Return the throughput with an archive over that without, for each pair of turns."""
    with temporary_cluster("plain", 3, None) as plain:
        start(plain, "")
        with temporary_cluster("archived", 3, None) as archived:
            start(archived, archive or str(archived.owned.directory / "archive"))
            ratios = []
            for turn in range(pairs):
                rates = {}
                for cluster in (plain, archived)[:: 1 if turn % 2 else -1]:
                    rates[cluster] = trio.run(writes_per_s, cluster, seconds)
                    wait_for_archive(cluster)
                ratios.append(rates[archived] / rates[plain])
            return ratios


def put(cluster: Cluster, numbers: Iterable[int]) -> None:
    """Write one key for each number."""
    commands = (put_command(f"site-{n % 1000}/{n}", b"x" * 64) for n in numbers)
    with paxos.blocking.open_client(cluster.config, timeout=120) as client:
        while batch := list(islice(commands, 100)):
            if not all(isinstance(e, paxos.Done) for e in client.submit_many("config", batch)):
                raise ClusterFailed("a write failed")


def measure_restore(archive: str, entries: int, commands: int) -> tuple[float, float]:
    """Return the seconds of a restart and of a restore, from a snapshot and the log after it."""
    with temporary_cluster("restore", 1, None, {**NO_SNAPSHOTS, "kept_entries": 1}) as cluster:
        archive = archive or str(cluster.owned.directory / "archive")
        file = cluster_file.load(cluster.config)
        start(cluster, "")
        put(cluster, range(entries))
        cluster.paxos("snapshot", "--config", str(cluster.config))
        put(cluster, [0])  # makes the compaction durable, so the archive needs this snapshot
        cluster.stop(1)
        start(cluster, archive)
        files = ClusterArchive(archive, file.cluster)
        wait_until(120, files.list_snapshots, "snapshot in the archive")
        put(cluster, range(commands))
        wait_for_archive(cluster)
        decided = cluster.wait_for_leader()["snapshot"]["through"] + commands // 100
        cluster.stop(1)

        # The restore comes first, because a restart adds a snapshot of the end to the archive.
        began = time.monotonic()
        printed = cluster.paxos("restore", files.location, "restored", "--replicas", "1", "--json")
        restore_s = time.monotonic() - began
        if json.loads(printed)["through"] < decided:
            raise ClusterFailed(f"the restore stopped early: {printed}")

        log = cluster.owned.directory / "n1.log"
        log.write_text("")
        began = time.monotonic()
        cluster.serve(1)
        wait_until(600, lambda: '"event":"ready"' in log.read_text(), "restart")
        return time.monotonic() - began, restore_s


def main(arguments: Sequence[str] | None = None) -> bool:
    """Measure, print, and return whether the goals were met."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--parts", nargs="+", choices=("writes", "restore"))
    parser.add_argument("--archive", default="", help="default: a temporary directory")
    parser.add_argument("--pairs", type=int, default=20, help="pairs of turns")
    parser.add_argument("--seconds", type=float, default=6.0, help="the length of a turn")
    parser.add_argument("--entries", type=int, default=1_000_000)
    parser.add_argument("--commands", type=int, default=100_000)
    options = parser.parse_args(arguments)
    is_met = True
    if "writes" in (options.parts or ["writes"]):
        ratios = measure_writes(options.archive, options.pairs, options.seconds)
        error = stdev(ratios) / len(ratios) ** 0.5
        print(f"writes: {mean(ratios):.3f} of those without, standard error {error:.3f}")
        is_met &= mean(ratios) >= WRITE_RATIO_MIN
    if "restore" in (options.parts or ["restore"]):
        restart_s, restore_s = measure_restore(options.archive, options.entries, options.commands)
        print(f"restore: {restore_s:.1f} s, {restore_s / restart_s:.2f} times a restart")
        is_met &= restore_s <= RESTORE_RATIO_MAX * restart_s
    goals = f"at least {WRITE_RATIO_MIN}, at most {RESTORE_RATIO_MAX}"
    print(f"goals ({goals}) {'met' if is_met else 'missed'}; load {load_average()}")
    return is_met


if __name__ == "__main__":
    sys.exit(not main())
