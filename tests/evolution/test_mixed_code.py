"""What the clients of real nodes get while the nodes run different code."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest
import trio
import trio.testing

import paxos
from paxos import service, typed
from paxos.storage.memory import MemoryStorage
from tests.waiting import until
from transports.memory import MemoryNetwork


@dataclass
class Users(typed.State):
    emails: dict[int, str] = field(default_factory=dict)


@dataclass
class IndexedUsers(Users):
    by_email: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Register(typed.Command[Users, None]):
    id: int

    def apply(self, users, at):
        users.emails[self.id] = f"user-{self.id}"


@dataclass(frozen=True)
class Find(typed.Query[Users, int | None]):
    email: str

    def answer(self, users):
        return next((id for id, email in users.emails.items() if email == self.email), None)


@dataclass(frozen=True)
class IndexedFind(typed.Query[IndexedUsers, int | None], name="Find"):
    email: str

    def answer(self, users):
        return users.by_email.get(self.email)


def build_index(users, at):
    users.by_email.update({email: id for id, email in users.emails.items()})


def old():
    return typed.Machine(Users, Register, Find)


def new():
    return typed.Machine(IndexedUsers, Register, IndexedFind, version=2, migrate=build_index)


class Cluster:
    def __init__(self, nursery):
        self._nursery, self._network = nursery, MemoryNetwork()
        self._file = service.memory_cluster(3, "n")
        self._disks = {n: MemoryStorage(self._file.identity(n)) for n in self._file.urls}
        self.nodes, self._scopes = {}, {}

    async def deploy(self, number, machine):
        async def run(task_status):
            with trio.CancelScope() as self._scopes[number]:
                async with paxos.open_node(
                    self._file,
                    number,
                    machines={"users": machine},
                    builtins=True,
                    storage=self._disks[number],
                    transport_for=lambda url: self._network.transport(f"n-{number}"),
                ) as self.nodes[number]:
                    task_status.started()
                    await trio.sleep_forever()
            del self.nodes[number]

        if number in self.nodes:
            self._scopes[number].cancel()
            await until(lambda: number not in self.nodes)
            self._disks[number] = self._disks[number].reopen()
        await self._nursery.start(run)
        return typed.Client(self.nodes[number].client, "users")


async def hold(client, is_held):
    latest = (await client.latest_configuration()).configuration
    await client.reconfigure(replace(latest, version=latest.version + 1, holds_versions=is_held))


def run_on_cluster(scenario):
    async def main():
        async with trio.open_nursery() as nursery:
            cluster = Cluster(nursery)
            clients = [await cluster.deploy(number, old) for number in (1, 2, 3)]
            await clients[0].submit(Register(7))
            await scenario(cluster, nursery)
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_query_that_needs_a_pending_index_is_answered_by_a_replica_with_the_old_code():
    async def scenario(cluster, _):
        for number in (1, 2, 3):
            users = await cluster.deploy(number, new)
            assert await users.read(Find("user-7")) == 7

    run_on_cluster(scenario)


def test_writes_and_other_queries_continue_while_queries_wait_for_a_held_switch():
    async def scenario(cluster, nursery):
        await hold(cluster.nodes[1].client, True)
        for number in (1, 2, 3):
            users = await cluster.deploy(number, new)
        with pytest.raises(paxos.RequestRefused, match=r"IndexedUsers.by_email, which version 1"):
            await users.read(Find("user-7"), timeout=3)
        found = []

        async def find():
            found.append(await users.read(Find("user-7"), timeout=60))

        for _ in range(20):
            nursery.start_soon(find)
        client, waits = cluster.nodes[3].client, []
        for number in range(50):
            started = trio.current_time()
            await users.submit(Register(100 + number))
            await client.config.get("key")
            waits.append(trio.current_time() - started)
            await trio.sleep(0.1)
        assert max(waits) < 0.5
        await hold(client, False)
        await until(lambda: len(found) == 20)
        assert set(found) == {7}

    run_on_cluster(scenario)
