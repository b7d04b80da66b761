"""The safety checks that follow each event, once all work has finished."""

from __future__ import annotations

import json
import time
from collections import defaultdict
from collections.abc import Sequence

from jepsen_like.life.ledger import Row, stale_tokens
from jepsen_like.life.programs.shop import CheckIndexes
from jepsen_like.life.progress import settle
from jepsen_like.life.world import Checkpoint, World
from paxos import typed

MACHINE_OPTION = "--machine=shop=shop:machine"


def audit(world: World) -> Checkpoint:
    """Pause the traffic, wait for all work, and check the outcome. Return a point to restore."""
    rows = settle(world)
    sales = frozenset(row.number for row in rows)
    checkpoint = Checkpoint(time.time(), world.chain.build, sales, world.held_version is not None)
    world.discarding_sites.clear()
    _check_ledger(world, rows)
    _check_replicas(world)
    _check_protection(world)
    wait_until_archived(world, rows)
    return checkpoint


def wait_until_archived(world: World, rows: Sequence[Row]) -> None:
    """Require that the deployed code can restore these sales from the archive."""
    chain = world.chain

    def find_problem() -> object:
        output = chain.attempt("inspect", chain.archive, "--state", "shop", MACHINE_OPTION)
        if output.status != 0:
            return output
        archived = {(n, sale["uuid"]) for n, sale in json.loads(output.stdout)["sales"]}
        return [row for row in rows if (row.invoice, row.uuid) not in archived][:3]

    chain.wait("the archive does not restore the sales", find_problem)
    world.archived_sales = frozenset(row.number for row in rows)


def can_write(world: World, credentials: dict[str, str]) -> bool:
    """Return whether the cluster accepts a write from a client with these variables."""
    # A client with a revoked certificate retries until its timeout.
    words = "config", "put", "staff/note", "1", "--timeout", "1", "--endpoints", world.chain.peers
    return world.chain.attempt(*words, identity=None, **credentials).status == 0


def _check_ledger(world: World, rows: Sequence[Row]) -> None:
    chain, ledger = world.chain, world.ledger
    numbers_by_name = defaultdict(list)
    for name, number in ledger.violations(rows, world.held_version or chain.build.version):
        numbers_by_name[name].append(number)
    if numbers := ledger.changed_task_ids((int(n), task) for n, task in chain.records("mails")):
        numbers_by_name["a task ran under two IDs"] = numbers
    for name, numbers in numbers_by_name.items():
        world.report(name, f"for the sales {numbers[:10]}")
    ledger.accept(rows)
    locks = [(int(token), float(start), float(end)) for token, start, end in chain.records("locks")]
    if tokens := stale_tokens(locks):
        world.report("a fencing token did not rise", str(tokens[:10]))


def _check_replicas(world: World) -> None:
    for host in world.chain.hosts:
        with world.connect(world.chain.url(host)) as client:
            if not typed.BlockingClient(client, "shop").read(CheckIndexes(), level="local"):
                world.report("an index differs from a scan", host)


def _check_protection(world: World) -> None:
    status = world.chain.status()
    if (retention_s := status["archive"]["retention_s"]) != world.retention_s:
        world.report("the retention changed", f"from {world.retention_s} s to {retention_s} s")
        world.retention_s = retention_s
    if world.held_version and not status["configuration"]["holds_versions"]:
        world.report("a held deployment was released", f"at version {world.held_version}")
    for name, credentials in list(world.revoked_credentials.items()):
        if can_write(world, credentials):
            world.report("a revoked client can write again", name)
            del world.revoked_credentials[name]
