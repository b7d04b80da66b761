"""Below feature level 10, new limits of a built-in state machine never change what the log did."""

import shutil
import subprocess
import sys
from dataclasses import dataclass

import pytest

import paxos
from paxos import typed
from paxos.cluster import bootstrap_cluster
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.core.config import FEATURE_MIN
from paxos.operations import disaster_recovery
from paxos.tasks import task
from paxos.testing.processes import free_base_port
from statemachines.edge_config.machine import EdgeConfigLimits
from statemachines.task_log.machine import TaskLogLimits
from tests.earlier_release import earlier_release

LONG = "x" * 500


@pytest.fixture(params=["segments", "sqlite"])
def file(request, tmp_path, monkeypatch):
    monkeypatch.setattr("paxos.cluster.bootstrap.FEATURE", 9)
    port = free_base_port(1)
    options = {"machines": DEFAULT_MACHINES, "storage": request.param, "base_port": port}
    with earlier_release():  # the check at each start is this release's; the raise would end it
        yield bootstrap_cluster(tmp_path / "c", replicas=1, **options)


def start(file, **limits):
    machines = {"config": paxos.EdgeConfig(EdgeConfigLimits(**limits))} if limits else {}
    return paxos.blocking.open_node(file, 1, machines=machines, builtins=True)


def reject_a_write(file):
    with start(file, value_bytes_max=100) as node:
        node.client.config.put("k", "acknowledged")
        with pytest.raises(paxos.CommandFailed):
            node.client.config.put("k", LONG)


def test_lower_limit_is_refused_until_a_snapshot_covers_the_write(file):
    with start(file) as node:
        node.client.config.put("k", LONG)
    for _ in range(2):  # a refusal must not record the new limits
        with pytest.raises(paxos.ConfigurationInvalid, match="'config' from 1048576 to 100"):
            start(file, value_bytes_max=100).close()
    with start(file) as node:
        node.client.take_snapshot(node.url)
        node.client.config.put("short", 1)
    with start(file, value_bytes_max=100) as node:
        assert node.client.config.get("k").value == LONG
        assert node.client.config.get("short").value == 1


def test_last_write_before_a_crash_is_checked(file, tmp_path):
    program = (
        "import os, sys, paxos; from tests.earlier_release import earlier_release;"
        " old = earlier_release(); old.__enter__();"
        " node = paxos.blocking.open_node(sys.argv[1], 1);"
        " node.client.config.put('k', sys.argv[2]); os._exit(0)"
    )
    command = [sys.executable, "-c", program, tmp_path / "c/cluster.toml", LONG]
    subprocess.run(command, check=True, timeout=60)
    with pytest.raises(paxos.ConfigurationInvalid, match="value_bytes_max"):
        start(file, value_bytes_max=100).close()


def test_dropped_limit_does_not_apply_a_rejected_write(file):
    start(file).close()
    reject_a_write(file)
    with pytest.raises(paxos.ConfigurationInvalid, match="value_bytes_max"):
        start(file).close()
    with start(file, value_bytes_max=200) as node:
        assert node.client.config.get("k").value == "acknowledged"


def test_disaster_recovery_refuses_the_default_limits(file):
    reject_a_write(file)
    sources = disaster_recovery.read_sources(file, [file.data_directory(1)])
    with pytest.raises(paxos.ConfigurationInvalid, match="value_bytes_max"):
        disaster_recovery.build_snapshot(file, disaster_recovery.merge_sources(file, sources))


def test_disaster_recovery_ignores_the_limits_of_a_log_that_the_snapshot_covers(file, tmp_path):
    reject_a_write(file)
    stale = shutil.copytree(file.data_directory(1), tmp_path / "stale")
    with start(file, value_bytes_max=100) as node:
        node.client.config.put("k", "later")
        node.client.take_snapshot(node.url)
    with start(file) as node:
        slot = node.client.config.put("k", LONG).slot
    directories = stale, file.data_directory(1)
    sources = [disaster_recovery.read_sources(file, [each])[0] for each in directories]
    recovered = disaster_recovery.merge_sources(file, sources)
    assert disaster_recovery.build_snapshot(file, recovered).head.through >= slot


@pytest.mark.slow
def test_limit_that_changes_only_the_state_needs_a_snapshot(file):
    with start(file) as node:
        for value in range(30):
            node.client.config.put("k", value)
    with pytest.raises(paxos.ConfigurationInvalid, match="keep_revisions"):
        start(file, keep_revisions=5).close()
    with start(file) as node:
        node.client.take_snapshot(node.url)
    with start(file, keep_revisions=5, state_bytes_max=10**6) as node:
        assert node.client.config.get("k").value == 29


def test_subclass_that_inherits_the_constructor_is_checked(file):
    class Store(paxos.EdgeConfig):
        pass

    reject_a_write(file)
    with pytest.raises(paxos.ConfigurationInvalid, match="value_bytes_max"):
        paxos.blocking.open_node(file, 1, machines={"config": Store}, builtins=True).close()


def test_start_with_the_wrong_limits_can_be_undone(file):
    reject_a_write(file)
    record = file.data_directory(1) / "limits.json"
    record.unlink()  # as in a directory of release 0.7.0
    start(file).close()
    with pytest.raises(paxos.ConfigurationInvalid, match=r"no snapshot, and delete .*limits\.json"):
        start(file, value_bytes_max=100).close()
    record.unlink()
    with start(file, value_bytes_max=100) as node:
        assert node.client.config.get("k").value == "acknowledged"


@pytest.mark.slow
def test_corrupt_record_is_rewritten_and_a_missing_one_is_not_taken_for_the_defaults(file):
    reject_a_write(file)
    record = file.data_directory(1) / "limits.json"
    for text in (b"", b"\xff", b"[]", b'{"config": 1}', b'{"config": {"scan_max": "1"}}'):
        record.write_bytes(text)
        start(file, value_bytes_max=100).close()
        with pytest.raises(paxos.ConfigurationInvalid, match="value_bytes_max"):
            start(file).close()
    record.unlink()
    with start(file, value_bytes_max=100) as node:
        assert node.client.config.get("k").value == "acknowledged"


@task
def deliver(text: str) -> None:
    pass


@dataclass
class Counter(typed.State):
    count: int = 0


@dataclass(frozen=True)
class Add(typed.Command[Counter, int]):
    def apply(self, counter, at):
        counter.count += 1
        return counter.count


def test_task_log_is_checked_and_a_machine_beside_it_is_left_unchanged(file):
    def add(payload_bytes_max):
        tasks = paxos.TaskLog(TaskLogLimits(payload_bytes_max=payload_bytes_max))
        machines = {"counter": typed.Machine(Counter, Add, version=2), "tasks": tasks}
        with paxos.blocking.open_node(file, 1, machines=machines) as node:
            node.client.tasks.submit(deliver, LONG)
            return typed.BlockingClient(node.client, "counter").submit(Add())

    assert add(2000) == 1
    with pytest.raises(paxos.ConfigurationInvalid, match="payload_bytes_max of 'tasks'"):
        add(100)
    assert add(1000) == 2


def test_wrong_limits_stop_the_raise_and_are_free_to_change_after_it(tmp_path, monkeypatch):
    monkeypatch.setattr("paxos.cluster.bootstrap.FEATURE", 9)
    port = free_base_port(1)
    file = bootstrap_cluster(tmp_path, replicas=1, machines=DEFAULT_MACHINES, base_port=port)
    with earlier_release():
        reject_a_write(file)
    with pytest.raises(paxos.ConfigurationInvalid, match="value_bytes_max"):
        start(file).close()
    with start(file, value_bytes_max=100) as node:
        assert node.client.config.get("k").value == "acknowledged"
        assert node.client.latest_configuration().configuration.feature == FEATURE_MIN
        node.client.take_snapshot(node.url)
    with start(file) as node:
        assert node.client.config.get("k").value == "acknowledged"
