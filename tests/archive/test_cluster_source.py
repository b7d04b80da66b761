"""``open_history`` and ``paxos inspect --state`` on a running cluster."""

from __future__ import annotations

import asyncio
import json
import tempfile
from dataclasses import dataclass, field
from functools import partial

import pytest
import trio

import paxos
from paxos import typed
from paxos.cluster.machines import MachineInvalid
from paxos.testing.processes import free_base_port
from tests.archive.users import Delete, Register, Users, machine, open_cluster
from tests.cli.replicas import paxos as run_command
from tests.waiting import until

pytestmark = pytest.mark.slow

MACHINES = {"users": machine}


def in_thread(function, *arguments, **keywords):
    return trio.to_thread.run_sync(partial(function, *arguments, **keywords))


def read(source, make=machine, **options):
    return paxos.open_history(source, {"users": make}, **options).state("users")


async def test_copy_has_every_acknowledged_write_and_stays_at_its_slot(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(temporary := tmp_path / "tmp"))
    temporary.mkdir()
    async with open_cluster(tmp_path / "c") as (nodes, client):
        users, urls = typed.Client(client, "users"), list(nodes.file.urls.values())
        await client.config.put("a", 1)
        monkeypatch.setenv("PAXOS_PEERS", urls[1])
        for number, source in enumerate([urls, ",".join(urls), nodes.file.path, nodes.file, None]):
            await users.submit(Register(number, "a"))
            history = await in_thread(paxos.open_history, source, MACHINES)
            await users.submit(Delete(number))
            assert history.state("users").emails == {number: "a"}
            assert history.state(Users) == history.state("users")
            assert history.state("config") == {"a": 1}
        with pytest.raises(MachineInvalid, match="have the state Accounts"):
            history.state(Accounts)
        with pytest.raises(TypeError, match="URLs"):
            paxos.open_history(client)
        assert list(temporary.iterdir()) == []
        with pytest.raises(paxos.HistoryUnavailable, match="only its current state"):
            list(history.commands())
        with pytest.raises(MachineInvalid, match="--machine users="):
            (await in_thread(paxos.open_history, urls)).state("users")
        with pytest.raises(MachineInvalid, match="use: config, tasks, users"):
            (await in_thread(paxos.open_history, urls, {"user": machine})).state("user")


async def test_copy_can_be_opened_inside_trio_and_asyncio(tmp_path):
    async with open_cluster(tmp_path, 1) as (nodes, client):
        await typed.Client(client, "users").submit(Register(1, "a"))

        async def main():
            return read(nodes.file)

        assert await in_thread(trio.run, main) == Users({1: "a"}, 1)
        assert await in_thread(lambda: asyncio.run(main())) == Users({1: "a"}, 1)


@dataclass
class Accounts(typed.State):
    addresses: list[str] = field(default_factory=list)


def second_version():
    def migrate(users, at):
        return Accounts(list(users.emails.values()))

    return typed.Machine(Accounts, version=2, previous=machine(), migrate=migrate)


async def test_classes_of_another_deployment_read_the_state_or_name_the_difference(tmp_path):
    def only_second_version():
        return typed.Machine(Accounts, version=2, oldest_version=2)

    async with open_cluster(tmp_path, 1) as (nodes, client):
        await typed.Client(client, "users").submit(Register(1, "a"))
        first = Users({1: "a"}, 1)
        assert await in_thread(read, nodes.file, lambda: typed.Machine(Users)) == first
        assert await in_thread(read, nodes.file, second_version) == first
        history = await in_thread(paxos.open_history, nodes.file, {"users": second_version})
        with pytest.raises(paxos.HistoryUnavailable, match="earlier version"):
            history.state(Accounts)
        with pytest.raises(paxos.HistoryUnavailable, match="needs version 1"):
            await in_thread(read, nodes.file, only_second_version)
        with pytest.raises(paxos.HistoryUnavailable, match="do not match"):
            await in_thread(read, nodes.file, lambda: typed.Machine(Accounts))
        await nodes.stop(1)
        await nodes.start(1, make=second_version)
        await until(lambda: nodes.running[1].status()["machines"]["users"]["version"] == 2)
        for make in (second_version, only_second_version):
            assert await in_thread(read, nodes.file, make) == Accounts(["a"])
        with pytest.raises(paxos.HistoryUnavailable, match="version 2 is in force"):
            await in_thread(read, nodes.file)


async def test_copy_and_purge_need_an_administrator(tmp_path, monkeypatch):
    async with open_cluster(tmp_path, 1, secure=True) as (nodes, client):
        await typed.Client(client, "users").submit(Register(1, "a"))
        me = (await client.access.get_own_grants()).me
        await client.access.grant(paxos.Grant(me, "administer"), paxos.Grant("job", "read"))
        assert (await in_thread(read, nodes.file.path)).emails == {1: "a"}
        monkeypatch.setenv("PAXOS_TOKEN", (await nodes.command("access", "token", "job")).stdout)
        url, options = nodes.file.urls[1], {"tls_ca": next(tmp_path.rglob("authority.pem"))}
        with pytest.raises(paxos.AdminRefused, match="grant job administer"):
            await in_thread(read, url, **options)
        words = ("inspect", url, "--state", "config", "--export", str(tmp_path / "config.db"))
        denied = await in_thread(run_command, *words, env={"PAXOS_TLS_CA": str(options["tls_ca"])})
        assert (denied.exit_code, list(tmp_path.glob("*config.db*"))) == (1, [])
        assert "administer" in denied.stderr
        async with paxos.open_client(url, **options) as job:
            with pytest.raises(paxos.RequestForbidden, match="grant job administer"):
                await job.purge()
        await client.access.grant(paxos.Grant("job", "administer"))
        assert (await in_thread(read, url, **options)).emails == {1: "a"}


async def test_acl_is_dropped_for_development_but_not_by_default_settings(tmp_path):
    backup, data = tmp_path / "backup", str(tmp_path / "copy")
    async with open_cluster(tmp_path / "c", 1, secure=True) as (nodes, client):
        await client.access.grant(
            paxos.Grant((await client.access.get_own_grants()).me, "administer")
        )
        words = ("backup", str(backup), "--endpoints", nodes.file.urls[1])
        await in_thread(run_command, *words, env={"PAXOS_CONFIG": str(nodes.file.path)})
    options = ("--replicas=1", "--machine", "users=tests.archive.users:machine", "--json")
    restored = run_command("restore", str(backup), str(tmp_path / "restored"), *options)
    assert json.loads(restored.stdout)["rights"]
    assert run_command("restore", str(backup), data, "--dev").exit_code == 0
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    async with paxos.open_node(data=data, url=url, machines=MACHINES, dev=True) as node:
        assert await typed.Client(node.client, "users").submit(Register(1, "a")) == "a"


async def test_inspect_prints_the_state_of_a_cluster(tmp_path):
    async with open_cluster(tmp_path, 1) as (nodes, client):
        await typed.Client(client, "users").submit(Register(1, "a"))
        url, classes = nodes.file.urls[1], ("--machine", "users=tests.archive.users:machine")
        for words in (
            ("--config", str(nodes.file.path)),
            (str(nodes.file.path),),
            ("--endpoints", url, *classes),
            (url, *classes),
        ):
            result = await in_thread(run_command, "inspect", "--state", "users", *words)
            assert json.loads(result.stdout) == {"emails": [[1, "a"]], "registrations": 1}
        for words in ((url,), (url, "--since", "1"), ("node-1", "--endpoints", url), ()):
            assert run_command("inspect", *words).exit_code == 2


async def test_edge_is_neither_copied_nor_purged(tmp_path):
    async with open_cluster(tmp_path, 1) as (nodes, client):
        node = nodes.running[1]
        status = node.status
        node.status = lambda: status() | {"is_edge": True}
        with pytest.raises(paxos.AdminRefused, match="an edge"):
            await in_thread(read, nodes.file)
        with pytest.raises(paxos.AdminRefused, match="an edge"):
            await client.purge()


def test_unreachable_cluster_is_reported():
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    with pytest.raises(paxos.NoReplicaReachable):
        paxos.open_history(url, MACHINES)
    assert run_command("inspect", "--state", "config", "--endpoints", url).exit_code == 4
