"""The relay between outboxes and task logs, on virtual time."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import pytest
import trio

from paxos import CommandFailed, Stamp, typed
from paxos.core.state_machine import UNKNOWN_MACHINE_PREFIX
from paxos.tasks import TaskLog, task
from paxos.tasks.relay import DISCOVERY_INTERVAL_S, PAUSE_S, Relay
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import MICRO, TaskSpec
from statemachines.typed.codec.serialization import from_bytes
from statemachines.typed.requests import outbox
from tests.statemachines.task_log.fake_replica import EPOCH, pass_time
from tests.statemachines.worker.testbed import on_virtual_time

LATENCY_S = 0.01


@task
def mail(order: int) -> None: ...


@task
def resize(image: str) -> None: ...


@dataclass
class Shop(typed.State):
    pass


@dataclass(frozen=True)
class Order(typed.Command[Shop, None]):
    number: int
    delay: int = 0

    def apply(self, shop: Shop, at: Stamp) -> None:
        (mail.options(not_before=self.delay) if self.delay else mail).enqueue(self.number)


@dataclass(frozen=True)
class Upload(typed.Command[Shop, None]):
    image: str = ""

    def apply(self, shop: Shop, at: Stamp) -> None:
        resize.enqueue(self.image)


class Cluster:
    """A ``MachineClient`` for machines that a test can add and remove."""

    def __init__(self) -> None:
        self.machines: dict[str, Any] = {
            "tasks": TaskLog(),
            "shop": typed.Machine(Shop, Order, Upload),
        }

    async def _find(self, name: str) -> Any:
        await pass_time(LATENCY_S)
        if name not in self.machines:
            names = ", ".join(self.machines)
            raise CommandFailed(f"{UNKNOWN_MACHINE_PREFIX} {name!r}; this cluster has: {names}")
        return self.machines[name]

    async def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        found, now = await self._find(machine), EPOCH + round(trio.current_time() * MICRO)
        at = Stamp(1, 0, now, now)
        return 1, found.apply(command, at)

    async def query(self, machine: str, query: bytes, level: str = "") -> tuple[int, bytes]:
        return 1, (await self._find(machine)).query(query)

    async def watch_once(self, machine: str, query: bytes) -> tuple[int, bytes]:
        while (response := (await self._find(machine)).watch(query)) is None:
            await pass_time(10 * LATENCY_S)
        return 1, response

    async def order(self, number: int, delay: int = 0) -> None:
        await self.execute("shop", typed.request_bytes(Order(number, delay)))

    async def specs(self, log: str = "tasks") -> list[TaskSpec]:
        """Return a task log's tasks, once the relays have had time."""
        await pass_time(2 * DISCOVERY_INTERVAL_S)
        return [each.spec async for each in TaskLogClient(self, log).tasks()]


def run(scenario: Callable[[Cluster, trio.Nursery], Awaitable[None]]) -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            await scenario(Cluster(), nursery)
            nursery.cancel_scope.cancel()

    on_virtual_time(main)


@pytest.mark.slow
def test_relay_follows_a_machine_that_was_missing_for_a_while() -> None:
    async def scenario(cluster: Cluster, nursery: trio.Nursery) -> None:
        nursery.start_soon(Relay(cluster, "tasks", [mail]).run)
        await cluster.order(1)
        assert len(await cluster.specs()) == 1
        del cluster.machines["shop"]
        await pass_time(1)
        cluster.machines["shop"] = typed.Machine(Shop, Order)
        await cluster.order(2)
        assert len(await cluster.specs()) == 2

    run(scenario)


@pytest.mark.slow
def test_workers_of_two_task_logs_create_each_task_in_only_one() -> None:
    async def scenario(cluster: Cluster, nursery: trio.Nursery) -> None:
        cluster.machines["urgent"] = TaskLog()
        for number in range(3):
            await cluster.order(number)
        for log in ("tasks", "urgent"):
            nursery.start_soon(Relay(cluster, log, [mail]).run)
        assert len(await cluster.specs("tasks") + await cluster.specs("urgent")) == 3

    run(scenario)


def test_start_after_the_decorators_new_deadline_does_not_block_the_outbox() -> None:
    async def scenario(cluster: Cluster, nursery: trio.Nursery) -> None:
        await cluster.order(1, delay=3600)
        await cluster.order(2)
        deployed = task(deadline=60, attempts=7)(mail._function)
        nursery.start_soon(Relay(cluster, "tasks", [deployed]).run)
        specs = await cluster.specs()
        assert [(bool(each.deadline), each.attempts) for each in specs] == [(False, 7), (True, 7)]

    run(scenario)


def test_paused_kind_delays_no_other_kind_and_resumes() -> None:
    async def scenario(cluster: Cluster, nursery: trio.Nursery) -> None:
        shop = cluster.machines["shop"]
        await cluster.execute("shop", typed.request_bytes(Upload()))
        ((_, _, ((number, _, _),)),) = from_bytes(shop.watch(outbox.watch_query(("resize",))))
        await cluster.execute("shop", outbox.assignment_command("resize", number, "other"))
        nursery.start_soon(Relay(cluster, "tasks", [mail, resize]).run)
        for order in range(3):
            await pass_time(PAUSE_S[0] / 5)
            await cluster.order(order)
            await pass_time(PAUSE_S[0] / 5)
            assert list(shop._outbox_backlog(0)) == ["resize"]
        await cluster.execute("shop", outbox.removal_command("resize", number))
        await cluster.execute("shop", typed.request_bytes(Upload()))
        await pass_time(PAUSE_S[1] + 1)
        assert not shop._outbox_backlog(0)

    run(scenario)


def test_backlog_of_large_tasks_leaves_room_in_the_response_for_other_kinds() -> None:
    shop = Cluster().machines["shop"]
    for command in [Upload("x" * 60_000)] * 8 + [Order(1)] * 8:
        shop.apply(typed.request_bytes(command), Stamp(1, 0, 1))
    rows = from_bytes(shop.watch(outbox.watch_query(("mail", "resize"))))
    assert {kind: len(entries) for kind, _, entries in rows}["mail"] == 8
