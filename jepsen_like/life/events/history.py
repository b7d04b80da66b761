"""Events of the stored history: snapshots, purges, the archive, and recovery from disasters."""

from __future__ import annotations

import re
import shutil
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime

from jepsen_like.life.audit import MACHINE_OPTION, audit, wait_until_archived
from jepsen_like.life.chain import RETENTION_S
from jepsen_like.life.events.code import raise_feature_level, release_deployment
from jepsen_like.life.events.hosts import wait_for_voters
from jepsen_like.life.ledger import OFFICE
from jepsen_like.life.programs.shop import SetAddress
from jepsen_like.life.world import World
from paxos import typed
from paxos.core.config import FEATURE

DISCARD_PROBABILITY = 0.25
LAG_PROBABILITY = 0.5
IMPORTED_SALES = 40


def restore(world: World) -> None:
    """Restore the time before the previous event, or else the earliest that cannot have expired."""
    chain = world.chain
    now = audit(world)
    recent = (each for each in world.checkpoints[-2:] if each.time > now.time - 0.9 * RETENTION_S)
    point = next(recent, now)
    world.checkpoints = [now] if point is not now else []  # the nodes restore a time only once
    chain.stop(*chain.hosts)
    chain.wipe(*chain.hosts)
    if world.rng.random() < DISCARD_PROBABILITY:
        world.discarding_sites.add(site := world.rng.choice(chain.online_sites))
        world.ledger.drop_queue(site, kept=point.sales)
    world.ledger.rewind(point.sales)
    oldest_version = min(point.build.oldest_version, chain.build.oldest_version)
    chain.build = replace(chain.build, oldest_version=oldest_version)
    chain.restore_point = _restorable_time(world, point.time)
    world.traffic.resume()
    _start_successor(world)
    if point.is_deployment_held and world.held_version is None:  # the restore undid the release
        release_deployment(world)


def lose_all_disks(world: World) -> None:
    """Lose every host's disk, and restore the end of the archive."""
    world.chain.wipe(*world.chain.hosts)
    world.ledger.allow_loss(world.archived_sales)
    world.chain.restore_point = "latest"
    _start_successor(world)


def recover(world: World) -> None:
    """Lose all disks but one, which may be behind the archive, and run ``paxos recover``."""
    chain, surviving_sales = world.chain, world.archived_sales
    cluster_id, survivor = chain.status()["cluster_id"], world.rng.choice(chain.hosts)
    if world.rng.random() < LAG_PROBABILITY:
        chain.kill(survivor)
        chain.wait("a majority refuses a sale", lambda: world.traffic.sell(OFFICE))
        wait_until_archived(world, world.read_rows())
    chain.kill(*chain.hosts)
    chain.wipe(*(host for host in chain.hosts if host != survivor))
    disk = chain.data(survivor).rename(chain.data("survivor"))
    words = ["recover", chain.data(survivor), "--url", chain.url(survivor), "--from", disk]
    words.append(MACHINE_OPTION)
    preview = chain.attempt(*words, PAXOS_ARCHIVE=chain.archive_setting)
    # Archived sales may be lost only after a warning. The other choice is ``lose_all_disks``.
    if "NEWER" in preview.stdout + preview.stderr:
        words.append("--discard-archived")
        world.archived_sales = surviving_sales
    world.ledger.allow_loss(world.archived_sales)
    chain.run(*words, "--yes-lose-data", cluster_id, PAXOS_ARCHIVE=chain.archive_setting)
    shutil.rmtree(disk)
    _start_successor(world)


def snapshot(world: World) -> None:
    """Take a snapshot, and restart a host from it and from its index cache."""
    world.chain.run("snapshot")
    world.chain.restart_hosts(world.rng.choice(world.chain.hosts))


def purge(world: World) -> None:
    """Delete an address, and erase it from every member's disk."""
    chain = world.chain
    address = f"{chain.new_name('customer')}@example.org"
    with world.connect() as client:
        for value in address, "":
            typed.BlockingClient(client, "shop").submit(
                SetAddress(value), key=chain.new_name("key")
            )
    report = chain.run("snapshot", "--purge", "--timeout", chain.timeout_s)
    for path in (path for host in chain.hosts for path in chain.data(host).rglob("*")):
        with suppress(FileNotFoundError):  # the node has just deleted it
            if path.is_file() and address.encode() in path.read_bytes():
                world.report("purged data is on a member's disk", str(path))
    for location in world.previous_archives:
        if location not in report:
            world.report("a purge does not list a previous archive", f"{location}: {report}")


def extend_retention(world: World) -> None:
    """Set a longer retention period than the hosts' variable has."""
    world.retention_s += 5
    world.chain.run("policy", "--retention", f"{world.retention_s}s")


def move_archive(world: World) -> None:
    """Move the archive, and then deploy its new location."""
    chain = world.chain
    world.previous_archives.append(str(chain.archive))
    chain.archive = chain.data(f"{chain.new_name('new')}-archive")
    chain.run("policy", "--archive", chain.archive, "--retention", f"{world.retention_s}s")
    world.checkpoints.clear()
    chain.restart_hosts(*chain.hosts)


def import_sales(world: World) -> None:
    """Import sales in bulk."""
    world.traffic.import_sales(IMPORTED_SALES)


def outlive_retention(world: World) -> None:
    """Keep selling until the archive has deleted the oldest snapshot of the running cluster."""
    chain = world.chain
    directory = chain.archive / chain.status()["cluster_id"]
    chain.wait(
        "the archive has no snapshot",
        lambda: not any(directory.rglob("*.snapshot")),
        world.retention_s,
    )
    oldest = min(directory.rglob("*.snapshot"))
    chain.wait(
        "the archive does not expire", lambda: oldest.exists() and oldest, 2.5 * world.retention_s
    )


def _restorable_time(world: World, checkpoint_time: float) -> str:
    """Return a checkpoint's time, or the earlier one that the archive offers instead.

    The checkpoint's sales are archived. But if the disks were lost right afterward, the archive
    ends a moment before its time, and rightly refuses to guess the state.
    """
    chain, text = world.chain, datetime.fromtimestamp(checkpoint_time, UTC).isoformat()
    words = "inspect", chain.archive, "--until", text, "--state", "shop", MACHINE_OPTION
    refusal = chain.attempt(*words).stderr
    offer = re.search(r"it ends before .* can be restored is (\S+)", refusal, re.DOTALL)
    return offer[1] if offer else text


def _start_successor(world: World) -> None:
    chain = world.chain
    chain.start_hosts(*chain.hosts)
    chain.restore_point = "latest"
    world.previous_archives.clear()
    wait_for_voters(chain)
    if chain.is_upgraded and chain.status()["configuration"]["feature"] < FEATURE:
        raise_feature_level(world)
