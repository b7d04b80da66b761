"""Records the application in ``library.py`` on a cluster and its successor; see ``make.py``.

| path              | contents                                                                    |
|-------------------|-----------------------------------------------------------------------------|
| ``predecessor``   | round 1                                                                     |
| ``cluster``       | restored from it: a changed policy, round 2, a purge, and round 3           |
| ``archive``       | the history of both                                                         |
| ``edge``          | applied, rejected and waiting commands, in its snapshot and in its log      |
| ``contents.json`` | what the release reported, and what it did next with a copy of all of these |
"""

from __future__ import annotations

import json
import shutil
import time
from pathlib import Path
from typing import Any

import trio

import paxos
from paxos import cluster
from paxos.archive.coverage import restorable_ranges
from paxos.archive.files import ClusterArchive
from paxos.core.serving.policy import POLICY_MACHINE, REVOKED, Rule, policy_command
from paxos.testing.processes import free_base_port
from paxos.testing.replay import check_replay
from tests.golden import hotel, library, release
from tests.golden.library import Visit, connect
from tests.golden.make_hotel import relative_archive, until

MACHINES = {"config": "paxos:EdgeConfig", "library": "tests.golden.library:machine"}


async def wait_archived(node: paxos.Node, made: cluster.ClusterFile) -> None:
    """Wait until the archive can restore the node's state, and has the snapshot of any purge."""
    purged = node.status()["purge"]["purged_through"]
    through, files = node.applied_through, ClusterArchive("archive", made.cluster)

    async def is_archived() -> bool:
        snapshots = files.list_snapshots()
        if purged and all(each.last < purged for each in snapshots):
            return False
        return any(each.last >= through for each in restorable_ranges(snapshots + files.list_log()))

    await until(is_archived)


async def write_successor(client: paxos.Client, live: Path) -> list[dict[str, str]]:
    """Change the policy and send commands, both before and after a purge. Return two rounds."""
    config = str(live / "cluster" / "cluster.toml")
    async with library.open_branch(live) as edge:
        await trio.run_process(release.command("policy", "--retention", "20d", "--config", config))
        await connect(edge.client).send(Visit("banned early"))
        await (await connect(edge.client).send(Visit("before the purge"))).result()
        rounds = [await library.run_round(client, 2)]
        for key in ("join", "leave"):
            await connect(client).submit(library.ToggleMember(library.ERASED), key=key)

        await client.purge()

        await client.submit(POLICY_MACHINE, policy_command(add=[Rule(REVOKED, "C0FFEE")]))
        await (await connect(edge.client).send(Visit("after the purge"))).result()
    return [*rounds, await library.run_round(client, 3)]


async def write(directory: Path) -> None:
    """Create the directories and ``contents.json`` below ``directory``."""
    live, port = directory.with_name("live-library"), free_base_port(1)
    first = cluster.bootstrap_cluster(
        live / "predecessor", replicas=1, machines=MACHINES, base_port=port
    )
    contents: dict[str, Any] = {}
    with relative_archive(live):
        async with paxos.open_node(first, 1, archive="archive?retention=30d") as node:
            contents["rounds"] = [await library.run_round(node.client, 1)]
            await wait_archived(node, first)
        await trio.run_process(
            release.command("restore", "archive", "cluster", "--url", first.nodes[0].url)
        )
        made = cluster.load(live / "cluster" / "cluster.toml")
        async with paxos.open_node(made, 1, archive="archive?retention=30d") as node:
            await wait_archived(node, made)
            contents["rounds"] += await write_successor(node.client, live)
            contents["state"] = await library.take_inventory(node.client)
            await wait_archived(node, made)
        async with library.open_branch(live) as edge:
            await connect(edge.client).send(Visit("waiting in the snapshot"))
            await edge.client.take_snapshot(edge.url)
            for reader in ("banned late", "waiting in the log"):
                await connect(edge.client).send(Visit(reader))
            shutil.copytree(live, directory)  # while the edge runs, so its log ends as in a crash

        contents["time_us"] = time.time_ns() // 1000
        contents["lineage"] = library.list_lineage(live / "archive")
        contents["history"] = [
            hotel.list_history(live / "archive" / each.cluster) for each in (first, made)
        ]
        contents["replay"] = [
            hotel.summarize(check_replay(each.data_directory(1), library.MACHINES))
            for each in (first, made)
        ]
        async with paxos.open_node(made, 1) as node:
            contents["next round"] = await library.run_round(node.client, 4)
    (directory / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")
