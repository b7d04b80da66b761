"""Handles that share a replica. Locks belong to open files, so one process can hold them all."""

from __future__ import annotations

import errno
import logging
import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass

import pytest
import trio

import paxos
from paxos import typed
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.embedding import hosting, shared, workers
from paxos.runtime.user_code import code_fingerprint, watchdog
from paxos.storage.base import DirectoryInUse, StorageFailed
from tests.cli.replicas import paxos as run_paxos
from tests.embedding.flavors import each_flavor
from tests.waiting import HANG_GUARD_S, until, wait_until

HANGING, GO_ON = threading.Event(), threading.Event()


@dataclass
class Counter(typed.State):
    total: int = 0


@dataclass(frozen=True)
class Add(typed.Command[Counter, int]):
    def apply(self, state, at):
        state.total += 1
        return state.total


@dataclass(frozen=True)
class Double(typed.Command[Counter, int]):
    def apply(self, state, at):
        state.total *= 2
        return state.total


@dataclass(frozen=True)
class Hang(typed.Query[Counter, int], background=False):
    def answer(self, state):
        HANGING.set()
        GO_ON.wait()
        return state.total


def machine():
    return typed.Machine(Counter, Add, Hang, version=1)


def newer_machine():
    return typed.Machine(Counter, Add, Hang, Double, version=2)


def broken_machine():
    @dataclass(frozen=True)
    class Add(typed.Command[Counter, int]):
        def apply(self, state, at):
            state.total += 10
            return state.total

    return typed.Machine(Counter, Add, Hang, version=1)


class Fragile:
    def apply(self, command, at):
        return b""

    def query(self, query):
        return b""

    def snapshot(self):
        return []

    def restore(self, chunks):
        pass


@pytest.fixture
def options(short_lived_path, free_ports):
    url = f"tcp://127.0.0.1:{free_ports[0]}"
    data = short_lived_path / "data"
    return {"data": data, "url": url, "peers": [], "machines": {"m": machine}, "shared": True}


@pytest.fixture
def open_worker(options):
    with ExitStack() as stack:

        def open_worker(**changes):
            node = paxos.blocking.open_node(**options | changes)
            stack.callback(lambda: node.failure or node.close())
            return node

        yield open_worker


def submit(node, command):
    return typed.BlockingClient(node.client, "m").submit(command, timeout=HANG_GUARD_S)


@each_flavor
def test_worker_that_does_not_host_has_the_whole_interface(run, options):
    async def main(open_node):
        async with open_node(**options) as node:
            assert (node.id, node.url, node.part) == (host.id, host.url, host.part)
            assert (node.is_running, node.is_leader, node.failure) == (True, False, None)
            assert await node.wait_leader() == 1
            await node.wait_applied(slot := host.applied_through)
            assert node.applied_through >= slot
            assert node.status()["role"] == "leader"
            with pytest.raises(paxos.ConfigurationInvalid, match="shared=True"):
                await node.wait_status(lambda _: True)
        assert not node.is_running
        with pytest.raises(paxos.RequestRefused, match="closed"):
            node.status()

    with paxos.blocking.open_node(**options) as host:
        submit(host, Add())
        run(main)
        assert host.is_leader


@pytest.mark.slow
@each_flavor
def test_worker_takes_over_with_the_same_client(run, options):
    async def main(open_node):
        host = paxos.blocking.open_node(**options)
        async with open_node(**options) as node:
            changes = aiter(node.leadership())
            assert await anext(changes) is False
            first = await node.client.read_barrier()
            host.close()
            assert node.is_running
            assert await anext(changes) is True
            assert await node.client.read_barrier() >= first
            assert node.is_leader
            assert not host.is_leader

    run(main)


@pytest.mark.slow
def test_commands_in_flight_take_effect_once_through_handovers(open_worker):
    def write(node):
        results = []
        while not done.is_set():
            results.append(submit(node, Add()))
        return results

    done = threading.Event()
    hosts = [open_worker() for _ in range(3)]
    writer = open_worker()
    with ThreadPoolExecutor(4) as pool:
        futures = [pool.submit(write, writer) for _ in range(4)]
        try:
            while hosts:
                wait_until(lambda: any(node.is_leader for node in (*hosts, writer)))
                assert sum(node.is_leader for node in (*hosts, writer)) <= 1
                host = max(hosts, key=lambda node: node.is_leader)
                hosts.remove(host)
                host.close()
            wait_until(lambda: writer.is_leader)
        finally:
            done.set()
    results = sorted(total for future in futures for total in future.result())
    assert results == list(range(1, submit(writer, Add())))


@pytest.mark.slow
def test_lock_of_a_worker_survives_a_handover(open_worker):
    host, worker = open_worker(builtins=True), open_worker(builtins=True)
    with worker.client.lock("nightly") as lock:
        host.close()
        wait_until(lambda: worker.is_leader)
        worker.client.config.put("k", lock.token)


@pytest.mark.slow
def test_newer_code_hosts_at_once_and_older_workers_stay_clients(open_worker):
    old_host, old_worker = open_worker(), open_worker()
    assert submit(old_worker, Add()) == 1
    new_host = open_worker(machines={"m": newer_machine})
    assert not old_host.is_leader
    assert submit(new_host, Double()) == 2
    new_worker = open_worker(machines={"m": newer_machine})
    assert new_host.is_leader  # the same code causes no handover
    new_host.close()
    wait_until(lambda: new_worker.is_leader)
    assert [submit(node, Add()) for node in (old_host, old_worker)] == [3, 4]
    assert all(node.is_running for node in (old_host, old_worker))
    assert ("another process" in repr(old_host), "this process" in repr(new_worker)) == (True, True)


@pytest.mark.slow
def test_process_outside_the_server_deploys_nothing_while_a_worker_runs(open_worker, monkeypatch):
    first = open_worker()
    assert submit(first, Add()) == 1
    with monkeypatch.context() as patch:
        patch.setattr(os, "getppid", lambda: 4711)
        command = open_worker(machines={"m": newer_machine})
    successor = open_worker()
    first.close()  # the command is now the oldest process
    wait_until(lambda: successor.is_leader)
    assert submit(command, Add()) == 2
    assert successor.status()["machines"]["m"]["version"] == 1
    successor.close()
    wait_until(lambda: command.is_leader)
    assert submit(command, Double()) == 4


@pytest.mark.slow
def test_doctor_names_the_process_that_keeps_old_code_running(open_worker, options, monkeypatch):
    def is_named():
        result = run_paxos("doctor", env={"PAXOS_DATA": str(options["data"])})
        assert "replicas" in result.stdout
        return f"process {os.getpid()} hosts the replica" in result.stderr

    first = open_worker()
    assert not is_named()
    monkeypatch.setattr(os, "getppid", lambda: 4711)
    later = open_worker(machines={"m": newer_machine})
    assert is_named()
    first.close()
    wait_until(lambda: later.is_leader)
    assert not is_named()


@pytest.mark.slow
def test_older_workers_continue_if_newer_code_is_refused(open_worker):
    host = open_worker()
    assert submit(host, Add()) == 1
    with pytest.raises(paxos.ConfigurationInvalid, match="does not reproduce"):
        open_worker(machines={"m": broken_machine})
    assert submit(host, Add()) == 2
    assert host.is_leader


@pytest.mark.slow
def test_outdated_code_never_hosts_again_in_development_mode(open_worker, options):
    parent = open_worker(dev=True)
    submit(parent, Add())
    for total in (2, 4):
        with open_worker(dev=True, machines={"m": newer_machine}) as child:
            assert submit(child, Double()) == total
        assert not list(options["data"].glob("workers.member.*"))
    assert (parent.failure, parent.is_leader) == (None, False)


@pytest.mark.slow
@pytest.mark.parametrize("more", [{"builtins": True}, {"machines": {"m": machine, "n": Fragile}}])
@pytest.mark.parametrize("has_more", ["server", "script"])
def test_development_server_outlasts_a_script_with_more_or_fewer_machines(
    open_worker, more, has_more, caplog
):
    server = open_worker(dev=True, **(more if has_more == "server" else {}))
    with open_worker(dev=True, **(more if has_more == "script" else {})) as script:
        assert [submit(each, Add()) for each in (script, server)] == [1, 2]
        wait_until(lambda: (server if has_more == "server" else script).is_leader)
    assert submit(server, Add()) == 3
    assert "outdated code" not in caplog.text


def test_installed_package_is_no_edit_in_development_mode(open_worker, monkeypatch):
    server = open_worker(dev=True)
    monkeypatch.setattr(code_fingerprint, "_list_installed_packages", lambda _: "new-1.0.dist-info")
    open_worker(dev=True).close()
    assert submit(server, Add()) == 1


def test_test_that_joins_another_development_process_is_told(open_worker, monkeypatch, caplog):
    with monkeypatch.context() as patch:
        patch.setattr(workers, "_new_id", lambda: "0-server")
        open_worker(dev=True)
    assert "development_data_in_test" not in caplog.text
    open_worker(dev=True)
    assert "development_data_in_test" in caplog.text


def test_outdated_development_host_leaves_before_newer_code_can_start_and_end(
    open_worker, options, monkeypatch
):
    member_counts, stop_hosting = [], workers.WorkerFiles.stop_hosting

    def count_members(files):
        member_counts.append(len(list(options["data"].glob("workers.member.*"))))
        stop_hosting(files)

    open_worker(dev=True)
    monkeypatch.setattr(workers.WorkerFiles, "stop_hosting", count_members)
    open_worker(dev=True, machines={"m": newer_machine})
    assert member_counts == [1]


@pytest.mark.slow
def test_development_process_that_was_suspended_while_newer_code_ran_never_hosts(
    open_worker, options, monkeypatch
):
    host, shell = open_worker(dev=True), open_worker(dev=True)
    poll, is_suspended = hosting._Worker._poll, threading.Event()

    def poll_unless_suspended(worker):
        return not (is_suspended.is_set() and worker._serving) and poll(worker)

    submit(host, Add())
    is_suspended.set()
    monkeypatch.setattr(hosting._Worker, "_poll", poll_unless_suspended)
    with open_worker(dev=True, machines={"m": newer_machine}) as server:
        assert submit(server, Double()) == 2
    is_suspended.clear()
    wait_until(lambda: shell.is_leader or not list(options["data"].glob("workers.member.*")))
    assert (shell.failure, shell.is_leader) == (None, False)
    assert submit(open_worker(dev=True, machines={"m": newer_machine}), Double()) == 4


@pytest.mark.parametrize(
    ("change", "name"),
    [
        ({"url": "tcp://127.0.0.1:9"}, "listen and peers and url"),
        ({"http": "127.0.0.1:9"}, "http"),
        ({"settings": {"election_timeout_s": 2.0}}, "election_timeout_s"),
        ({"dev": True}, "dev"),
    ],
)
def test_worker_with_other_settings_is_refused_without_a_handover(open_worker, change, name):
    host = open_worker()
    submit(host, Add())
    with pytest.raises(paxos.ConfigurationInvalid, match=f"process {os.getpid()} .* for {name}\\."):
        open_worker(**change, machines={"m": newer_machine})
    assert host.is_leader


def test_process_of_another_user_is_refused(open_worker, monkeypatch):
    open_worker()
    monkeypatch.setattr(os, "geteuid", lambda: 4711)
    with pytest.raises(paxos.ConfigurationInvalid, match="another value for user"):
        open_worker()


@pytest.mark.slow
def test_workers_outlast_a_lack_of_file_descriptors(open_worker, monkeypatch):
    def fail(*_):
        failures.append(threading.get_ident())
        raise OSError(errno.EMFILE, "Too many open files")

    nodes, failures = [open_worker(), open_worker()], []
    with monkeypatch.context() as patch:
        patch.setattr(workers, "open_descriptor", fail)
        wait_until(lambda: len(set(failures)) == 2)
    assert [submit(node, Add()) for node in nodes] == [1, 2]


def test_settings_can_change_once_all_workers_have_ended(open_worker, options):
    open_worker().close()
    assert [each.name for each in options["data"].glob("workers.*")] == ["workers.lock"]
    for name in (
        "member.7.7.server.code.1-a",
        "serving.code.cluster.1.VOTER.1-a",
    ):  # of a killed process
        (options["data"] / f"workers.{name}").write_text('{"url": "other"}')
    (options["data"] / "workers.lock").write_bytes(b"\0\xff torn")
    assert submit(open_worker(settings={"election_timeout_s": 2.0}), Add()) == 1
    assert not list(options["data"].glob("workers.*.1-a"))


@pytest.mark.parametrize("is_first_shared", [False, True])
def test_directory_in_use_names_the_option(open_worker, is_first_shared):
    open_worker(shared=is_first_shared)
    with pytest.raises(DirectoryInUse, match="shared=True"):
        open_worker(shared=not is_first_shared)


def test_instance_and_cluster_file_are_refused(options):
    with pytest.raises(paxos.ConfigurationInvalid, match="pass the class or function"):
        paxos.blocking.open_node(**options | {"machines": {"m": Fragile()}})
    assert not options["data"].exists()
    file = paxos.cluster.bootstrap_cluster(options["data"], replicas=1, machines=DEFAULT_MACHINES)
    with pytest.raises(paxos.ConfigurationInvalid, match="needs data, url and peers"):
        paxos.blocking.open_node(file, 1, shared=True)


def test_worker_starts_although_its_files_cannot_be_written(open_worker, monkeypatch):
    def pwrite(descriptor, data, offset):
        if threading.current_thread().name == "paxos client" and data[:1] in b"{0123456789":
            raise OSError(errno.ENOSPC, "No space left on device")
        return real_pwrite(descriptor, data, offset)

    open_worker().close()
    real_pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", pwrite)
    assert [submit(open_worker(), Add()) for _ in range(2)] == [1, 2]


@pytest.mark.slow
def test_health_check_fails_in_every_worker_while_the_replica_hangs(open_worker, monkeypatch):
    monkeypatch.setattr(watchdog, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(hosting, "HEARTBEAT_INTERVAL_S", 0.01)
    HANGING.clear()
    GO_ON.clear()
    host, worker = open_worker(), open_worker()
    with ThreadPoolExecutor(1) as pool:
        read = pool.submit(typed.BlockingClient(worker.client, "m").read, Hang(), timeout=120)
        try:
            wait_until(lambda: not (host.is_running or worker.is_running))
        finally:
            GO_ON.set()
        assert read.result() == 0
    wait_until(lambda: host.is_running and worker.is_running)


@pytest.mark.slow
def test_health_check_fails_while_no_process_runs_the_replica(open_worker, monkeypatch):
    monkeypatch.setattr(shared, "SILENCE_MAX_S", 1.5)
    monkeypatch.setattr(hosting, "TAKEOVER_DELAY_S", HANG_GUARD_S)
    host, worker = open_worker(), open_worker()
    host.close()
    wait_until(lambda: not worker.is_running)
    assert worker.failure is None


@pytest.mark.slow
def test_failed_takeover_fails_the_worker(open_worker, options):
    host, worker = open_worker(), open_worker()
    submit(worker, Add())
    (options["data"] / "cluster.toml").write_text("not a cluster file")
    host.close()
    wait_until(lambda: worker.failure)
    assert not worker.is_running
    with pytest.raises(paxos.NodeFailed, match=r"cluster\.toml"):
        submit(worker, Add())


@pytest.mark.slow
def test_directory_that_vanishes_during_the_hosts_poll_is_reported_as_moved(
    open_worker, options, monkeypatch
):
    node, current_code = open_worker(), workers.WorkerFiles.current_code

    def move_first(files):
        options["data"].rename(options["data"].with_name("moved"))
        return current_code(files)

    monkeypatch.setattr(workers.WorkerFiles, "current_code", move_first)
    assert "was moved, deleted or mounted over" in str(wait_until(lambda: node.failure))
    assert isinstance(node.failure, StorageFailed)


@pytest.mark.slow
def test_deleted_directory_fails_the_workers_instead_of_forming_a_cluster(open_worker, options):
    nodes = [open_worker(), open_worker()]
    options["data"].rename(moved := options["data"].with_name("moved"))
    shutil.rmtree(moved)
    wait_until(lambda: all(isinstance(node.failure, StorageFailed) for node in nodes))
    assert not options["data"].exists()


@pytest.mark.slow
def test_slow_and_frequent_handovers_name_paxos_serve(open_worker, monkeypatch, caplog):
    monkeypatch.setattr(hosting, "SLOW_HANDOVER_S", 1e-9)
    monkeypatch.setattr(hosting, "FREQUENT_STARTS", 2)
    caplog.set_level(logging.WARNING, "paxos")
    host, worker = open_worker(), open_worker()
    assert "handover" not in caplog.text
    host.close()
    wait_until(lambda: worker.is_leader)
    for event in ("slow handover", "frequent handovers"):
        wait_until(lambda e=event: any(e in m and "paxos serve" in m for m in caplog.messages))


@pytest.mark.slow
def test_workers_use_mutual_tls_with_the_certificate_of_the_node(open_worker, options):
    ca = options["data"].parent / "ca"
    assert run_paxos("cert", "init", "--shared", str(ca)).exit_code == 0
    bundle = ca / "tls/node-any.pem"
    host, worker = open_worker(tls_cert=bundle), open_worker(tls_cert=bundle)
    assert worker.url.startswith("tls://")
    assert submit(worker, Add()) == 1
    assert worker.status()["certificate"]["name"] == "node any"
    with pytest.raises(paxos.ConfigurationInvalid, match="another value for tls"):
        open_worker()
    host.close()
    assert submit(worker, Add()) == 2


@pytest.mark.slow
def test_workers_that_open_at_once_all_get_one_replica(options):
    async def main():
        async def work():
            async with AsyncExitStack() as stack:
                nodes.append(node := await stack.enter_async_context(paxos.open_node(**options)))
                totals.append(await typed.Client(node.client, "m").submit(Add()))
                await until(lambda: len(totals) == 4)

        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(work)

    nodes, totals = [], []
    trio.run(main)
    assert sorted(totals) == [1, 2, 3, 4]
