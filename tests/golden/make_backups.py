"""Records a release's backups of the clusters that are recorded already; see ``make.py``.

``backups/VERSION-feature-N.backup`` is a backup of the cluster in ``feature-N``, and
``backups/VERSION-hotel.backup`` one of the node in ``hotel-VERSION.tar.gz``. So each must restore
to the contents that are recorded with its source. The nodes and ``paxos backup`` run the release.
"""

from __future__ import annotations

import sys
from contextlib import chdir
from pathlib import Path

import trio

from paxos.testing.processes import replica_processes
from tests.golden import release
from tests.golden.recording import Recording

BACKUPS = release.GOLDEN / "backups"

PAXOS_AT_TIME = """
import runpy, sys, time
time.time_ns = lambda now_ns=int(sys.argv.pop(1)) * 1000: now_ns
runpy.run_module("paxos.cli", run_name="__main__")
"""
"""The command line with a stopped clock, so that no lease or key expires before the backup."""


def backed_up_features(recorded: release.Release) -> list[int]:
    """Return the feature levels of a release's backups. Level 1 has no snapshots."""
    return [level for level in recorded.features or [recorded.feature] if level > 1]


def backup_of(recorded: release.Release, source: str) -> Path:
    return BACKUPS / f"{recorded.version}-{source}.backup"


async def back_up(code: Path, config: Path, nodes: range, time_us: int, backup: Path) -> None:
    """Run a cluster with the release that is unpacked at ``code``, and back it up."""
    paxos = ["env", f"PYTHONPATH={code}:{release.GOLDEN.parents[1]}", sys.executable, "-P"]
    paxos += ["-c", PAXOS_AT_TIME, str(time_us)]

    def serve(node: int) -> list[str]:
        return [*paxos, "serve", "--config", str(config), "--node", str(node)]

    async with replica_processes(serve, config.parent) as processes:
        await processes.start_all(nodes)
        await trio.run_process([*paxos, "backup", str(backup), "--config", str(config)])


def write(recorded: release.Release, scratch: Path) -> None:
    """Write the backups of a release. ``paxos backup`` refuses to replace a file."""
    code = recorded.unpack(scratch)
    for feature in backed_up_features(recorded):
        config = release.unpack_cluster("segments", scratch / str(feature), feature)
        release.move_to_free_ports(config)
        time_us = release.contents("segments", feature).get("time_us", 0)  # none in 0.2.0
        backup = backup_of(recorded, f"feature-{feature}")
        trio.run(back_up, code, config, range(1, 4), time_us, backup)
    if recorded in release.SINCE_0_8:
        hotel = Recording("hotel", recorded, scratch)
        with chdir(hotel.root):  # the recorded policy has a relative path to the archive
            time_us, backup = hotel.contents["time_us"], backup_of(recorded, "hotel")
            trio.run(back_up, code, hotel.made.path, range(1, 2), time_us, backup)
