"""The invariant of progress: if work is stuck, a check fails and names it.

The operator here knows only what ``paxos status --check`` says, and does only what the manual says
about it. For example, a held queue whose check passes is never resent, and so is reported as stuck.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from typing import NamedTuple

import paxos
from jepsen_like.life.chain import CLUSTER, SITES
from jepsen_like.life.ledger import OFFICE, Row
from jepsen_like.life.programs.shop import CountSales
from jepsen_like.life.traffic import TILLS
from jepsen_like.life.world import World
from jepsen_like.outcome import Violation

PATTERN_BY_WORK = {
    "sales": "full|disk|leader",
    "uploads": "held|progress|follow|caught up",
    "forwarded queries": "forward|follow|caught up",
    "receipts": "held|progress",
    "tasks": "task|worker",
    "timers": "timer",
    "migrations": "migration|version",
    "locks": "leader",
}
"""What a failed check must mention to count as naming each kind of work."""


class Stall(NamedTuple):
    """Work that has not finished, and the place whose check is responsible for it."""

    work: str
    place: str
    detail: str

    def describe(self, check_failure: str) -> tuple[str, str]:
        """Return the name and the details of the violation, given why the place's check fails."""
        is_named = re.search(PATTERN_BY_WORK[self.work], check_failure)
        outcome = "the documented steps do not help" if is_named else "no check names that"
        return (
            f"{self.work} are stuck at the {self.place}, and {outcome}",
            f"{self.detail}. The check: {check_failure or 'passes'}",
        )


def expect_failed_check(world: World, place: str, pattern: str) -> None:
    """Require that a check names a stall that an event has caused on purpose."""

    def find_problem() -> str:
        failure = world.chain.check(place)
        return "" if re.search(pattern, failure) else f"no {pattern!r}: {failure or 'it passes'}"

    world.chain.wait(f"work is stuck at the {place}, and no check names that", find_problem)


def settle(world: World) -> list[Row]:
    """Pause the traffic, make a sale at each till, and wait for all work. Return the sales.

    If work is stuck, this reports it and restarts the cluster's clients. That often helps, and the
    life can then go on to find other faults.
    """
    chain = world.chain
    world.traffic.pause()
    rows, stalls = _wait_for_work(world)
    if stalls:
        for stall in stalls:
            world.report(*stall.describe(chain.check(stall.place)))
        restart_clients(world)
        rows, stalls = _wait_for_work(world)
    if stalls:
        raise Violation("work is still stuck after a restart", "; ".join(map(str, stalls)))
    for place in CLUSTER, *chain.online_sites:
        chain.wait_until_healthy(place)
    return rows


def restart_clients(world: World) -> None:
    """Restart the edges, the worker and the tills, with the current library and peer list."""
    world.chain.upstreams.clear()
    world.chain.restart_worker()
    for site in SITES:
        world.chain.reboot_site(site)
    for till in TILLS:
        world.traffic.restart(till)


def _wait_for_work(world: World) -> tuple[list[Row], list[Stall]]:
    chain, started_at = world.chain, time.monotonic()
    unproven = [("sales", till) for till in TILLS]
    unproven += [("forwarded queries", site) for site in chain.online_sites]
    while True:
        is_last_attempt = time.monotonic() > started_at + chain.timeout_s
        errors = {probe: error for probe in unproven if (error := _probe(world, *probe))}
        unproven = list(errors)
        stalls = [
            Stall(work, CLUSTER if till == OFFICE else till, repr(error))
            for (work, till), error in errors.items()
        ]
        chain.supervise()
        rows = world.read_rows()
        stalls += [*_site_stalls(world, rows), *_cluster_stalls(world, rows)]
        if not any(float(at) > started_at - 2 for *_, at in chain.records("locks")[-1:]):
            stalls.append(Stall("locks", CLUSTER, "no host gets the lock"))
        if not stalls or is_last_attempt:
            return rows, stalls
        for stall in stalls:
            if stall.work == "uploads" and "held" in chain.check(stall.place):
                _resolve_hold(world, stall.place)


def _probe(world: World, work: str, till: str) -> Exception | None:
    if work == "sales":
        return world.traffic.sell(till)
    try:
        world.traffic.shop(till).read(CountSales())
    except paxos.PaxosError as error:
        return error
    return None


def _site_stalls(world: World, rows: list[Row]) -> Iterator[Stall]:
    missing = world.ledger.missing(rows)
    if lost := [sale for sale in missing if not sale.can_be_resent]:
        raise Violation("an acknowledged sale is lost", f"{len(lost)}, such as {lost[0]}")
    for site in world.chain.online_sites:
        if numbers := [sale.number for sale in missing if sale.till == site]:
            yield Stall("uploads", site, f"the cluster lacks the sales {numbers[:10]}")
        elif error := world.traffic.collect_receipts(site):
            yield Stall("receipts", site, repr(error))


def _cluster_stalls(world: World, rows: list[Row]) -> Iterator[Stall]:
    version = world.held_version or world.chain.build.version
    numbers_by_work = {
        "tasks": [row.number for row in rows if not row.mails],
        "timers": [row.number for row in rows if not row.timers],
        "migrations": [row.number for row in rows if row.version < version],
    }
    for work, numbers in numbers_by_work.items():
        if numbers:
            yield Stall(work, CLUSTER, f"for the sales {numbers[:10]}")


def _resolve_hold(world: World, site: str) -> None:
    """Follow the manual's table of held queues."""
    cause = (world.chain.queue(site).get("hold") or {}).get("cause")
    if cause == "restored":
        world.chain.queue(site, "--discard" if site in world.discarding_sites else "--resend")
    elif cause == "changed":
        changed = [each for each in world.ledger.renumbered(world.read_rows()) if each.till == site]
        if len(changed) > 1:
            world.report("a queue went on after a changed result", str(changed[:3]))
        world.ledger.allow_renumbering(site)
        world.chain.queue(site, "--accept-all")
