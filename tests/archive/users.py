"""Users whose addresses must be erased, and a cluster of them whose nodes stop and start."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

import trio

import paxos
from paxos import cluster, typed
from paxos.testing.processes import free_base_port
from tests.cli.replicas import paxos as run_command

EMAIL = "forget-me@example.org"


@dataclass
class Users(typed.State):
    emails: dict[int, str] = field(default_factory=dict)
    registrations: int = 0


@dataclass(frozen=True)
class Register(typed.Command[Users, str]):
    id: int
    email: str

    def apply(self, users, at):
        if users.emails.get(self.id) == self.email:
            raise KeyError(self.email)  # a bug, whose traceback the node records
        users.emails[self.id] = self.email
        users.registrations += 1
        return self.email


@dataclass(frozen=True)
class Delete(typed.Command[Users, None]):
    id: int

    def apply(self, users, at):
        del users.emails[self.id]


def machine():
    return typed.Machine(Users, Register, Delete)


def files_with_email(directory):
    files = (path for path in directory.rglob("*") if path.is_file())
    found = (path for path in files if EMAIL.encode() in path.read_bytes())
    return sorted(str(path.relative_to(directory)) for path in found)


class Nodes:
    """The nodes of one cluster in this process."""

    def __init__(self, file, nursery, archive):
        self.file, self.running, self._nursery, self._archive = file, {}, nursery, archive
        self._stops = {}

    async def start(self, *nodes, make=machine):
        for node in nodes:
            await self._nursery.start(self._run, node, make)

    async def _run(self, node, make, task_status):
        scope, stopped = self._stops[node] = trio.CancelScope(), trio.Event()
        machines = {"users": make(), "config": paxos.EdgeConfig(), "tasks": paxos.TaskLog()}
        with scope:
            opening = paxos.open_node(self.file, node, machines=machines, archive=self._archive)
            async with opening as self.running[node]:
                task_status.started()
                await trio.sleep_forever()
        del self.running[node]
        stopped.set()

    async def stop(self, *nodes):
        for node in nodes:
            scope, stopped = self._stops[node]
            scope.cancel()
            await stopped.wait()

    async def command(self, *words):
        return await trio.to_thread.run_sync(run_command, *words, "--config", str(self.file.path))

    async def state(self):
        def read():
            return paxos.open_history(self.file, {"users": machine}).state("users")

        return await trio.to_thread.run_sync(read)


@asynccontextmanager
async def open_cluster(directory, replicas=3, *, archive="", third_role="voter", **options):
    """Yield the nodes of a new cluster, and a client."""
    classes = {
        "users": "tests.archive.users:machine",
        "config": "paxos:EdgeConfig",
        "tasks": "paxos:TaskLog",
    }
    file = cluster.bootstrap_cluster(
        directory,
        replicas=replicas,
        machines=classes,
        base_port=free_base_port(replicas),
        **options,
    )
    file = replace(
        file,
        timing=replace(file.timing, election_timeout_s=0.3, heartbeat_interval_s=0.03),
        nodes=tuple(replace(n, part=third_role) if n.id == 3 else n for n in file.nodes),
    )
    file.path.write_text(cluster.dump(file))
    async with trio.open_nursery() as nursery:
        nodes = Nodes(file, nursery, archive)
        await nodes.start(*file.urls)
        async with paxos.open_client(file, timeout=30) as client:
            yield nodes, client
        nursery.cancel_scope.cancel()
