"""Records one archive that five releases wrote in turn, across three raises of the feature level.

    python -m tests.golden.make_upgraded_archive

One node runs the application in ``hotel.py``. Each release opens it, and runs a round at the level
that it finds. If it can raise the level, it does so, runs another round, and archives a snapshot.
``contents.json`` has each round's last slot, level, results and state, as they were reported.

Never replace the recorded file. To cover later levels, record another one with other ``WRITERS``.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import trio

import paxos
from paxos import cluster, typed
from paxos.archive.files import ClusterArchive
from paxos.core.config import FEATURE
from paxos.testing.processes import free_base_port
from tests.golden import hotel, release
from tests.golden.make_hotel import MACHINES, archive_snapshot, relative_archive, until

WRITERS = (release.V0_8, release.V0_9, release.V0_10, release.V1_0, release.V1_1)
"""Release 0.8.0 was the first with an archive."""

RECORDING = release.GOLDEN / f"upgraded-archive-{WRITERS[0].version}-{WRITERS[-1].version}.tar.gz"


async def run_round(node: paxos.Node, rounds: list[dict[str, Any]]) -> None:
    results = await hotel.run_round(node.client, len(rounds) + 1)
    state = await typed.Client(node.client, "hotel").read(hotel.Dump())
    feature = (await node.client.latest_configuration()).configuration.feature
    slot = node.applied_through
    rounds.append({"slot": slot, "feature": feature, "results": results, "state": state})


async def run_release(directory: Path, rounds: list[dict[str, Any]]) -> dict[str, Any]:
    """Continue the node and its archive with the release that this process has imported."""
    config, archive = directory / "cluster" / "cluster.toml", directory / "archive"
    if not rounds:
        port = free_base_port(1)
        cluster.bootstrap_cluster(config.parent, replicas=1, machines=MACHINES, base_port=port)
    made = cluster.load(config)
    files = ClusterArchive(str(archive), made.cluster)

    async def has_log() -> bool:
        return any(each.last >= rounds[-1]["slot"] for each in files.list_log())

    with relative_archive(directory):
        async with paxos.open_node(made, 1, archive=archive) as node:
            await run_round(node, rounds)
            if rounds[-1]["feature"] < FEATURE:
                await trio.run_process(release.command("upgrade", "--config", str(config)))
                await run_round(node, rounds)
                await archive_snapshot(node, files)
            await until(has_log)
            state = await hotel.take_inventory(node.client)
    return {"time_us": time.time_ns() // 1000, "rounds": rounds, "state": state}


def continue_recording(directory: Path) -> None:
    contents = directory / "contents.json"
    rounds = json.loads(contents.read_text())["rounds"] if contents.exists() else []
    contents.write_text(json.dumps(trio.run(run_release, directory, rounds), indent=1) + "\n")


def main() -> None:
    from tests.golden.make import pack  # not at the top: the oldest writers cannot import it

    with tempfile.TemporaryDirectory() as scratch:
        (directory := Path(scratch, "upgraded-archive")).mkdir()
        for writer in WRITERS:
            path = f"PYTHONPATH={writer.unpack(Path(scratch))}:{release.GOLDEN.parents[1]}"
            command = ["env", path, "PYTHONSAFEPATH=1", sys.executable, __file__, str(directory)]
            subprocess.run(command, check=True)
        (directory / "cluster").rename(Path(scratch, "cluster"))
        pack(directory, RECORDING)


if __name__ == "__main__":
    if sys.argv[1:]:
        continue_recording(Path(sys.argv[1]))
    else:
        main()
