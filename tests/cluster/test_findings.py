"""A node records the findings of the determinism scan, and refuses only new ones."""

import json
import runpy
import sys
from dataclasses import replace

import pytest
import trio

import paxos
from paxos import cluster
from paxos.cluster.machines import MachineInvalid
from paxos.cluster.startup import open_validated_storage
from paxos.testing.processes import free_base_port

pytestmark = pytest.mark.filterwarnings("ignore:.*bank.py:RuntimeWarning")

SOURCE = """
import time, uuid
from dataclasses import dataclass
from uuid import uuid4
from paxos import typed

@dataclass
class Bank(typed.State):
    count: int = 0

def new_id():
    return uuid.uuid4()

@dataclass(frozen=True)
class Issue(typed.Command[Bank, None]):
    def apply(self, bank, at):
        {issue}

@dataclass(frozen=True)
class Close(typed.Command[Bank, None]):
    def apply(self, bank, at):
        {close}

machine = typed.Machine(Bank, Issue, Close)
"""


@pytest.fixture
def file(tmp_path):
    options = {"machines": {"bank": "unused:unused"}, "base_port": free_base_port(1)}
    return cluster.bootstrap_cluster(tmp_path / "c", replicas=1, **options)


@pytest.fixture
def load(tmp_path_factory):
    """Return a function that installs the code in a new directory, and returns its machines."""

    def load(issue="pass", close="pass"):
        path = tmp_path_factory.mktemp("release") / "bank.py"
        path.write_text(SOURCE.format(issue=issue, close=close))
        return {"bank": runpy.run_path(str(path))["machine"]}

    return load


def start(file, machines):
    with paxos.blocking.open_node(file, 1, machines=machines):
        pass


def record_path(file):
    return file.data_directory(1) / "machines.json"


def start_with_release_0_8(file, machines):
    """Leave the record as that release does: with the schemas, and nothing else."""
    record_path(file).write_text(json.dumps({n: m.command_schema() for n, m in machines.items()}))


@pytest.mark.slow
def test_new_finding_of_a_deployed_machine_is_refused_and_not_recorded(file, load):
    start(file, load())
    record = record_path(file).read_bytes()
    for _ in range(2):
        with pytest.raises(MachineInvalid, match=r"(?s)Issue.apply: uuid4.*# paxos: deterministic"):
            start(file, load("uuid4()"))
    assert record_path(file).read_bytes() == record
    start(file, load("time.time()  # paxos: deterministic"))
    with pytest.raises(MachineInvalid, match="uuid4") as caught:
        start(file, load("time.time()  # paxos: deterministic", "uuid4()"))
    assert "time.time" not in str(caught.value)


@pytest.mark.slow
def test_findings_of_release_0_8_survive_edits_and_a_rollback_but_admit_no_more(file, load):
    start_with_release_0_8(file, load("new_id()"))
    start(file, load("new_id()"))
    start(file, load("bank.count += 0\n\n        uuid4()"))
    for issue, close in [("new_id(), uuid4()", "pass"), ("new_id()", "new_id()")]:
        with pytest.raises(MachineInvalid):
            start(file, load(issue, close))
    for machines in (load(), load(), load("new_id()")):
        start(file, machines)


@pytest.mark.slow
def test_code_that_was_deployed_during_a_downgrade_is_accepted(file, load):
    start(file, load())
    start_with_release_0_8(file, load("uuid4()"))
    start(file, load("uuid4()"))


@pytest.mark.slow
def test_findings_of_another_python_version_are_not_compared(file, load):
    start(file, load())
    python = "Python {}.{}".format(*sys.version_info)
    record_path(file).write_text(record_path(file).read_text().replace(python, "Python 3.0"))
    start(file, load("open('a')"))


@pytest.mark.slow
def test_restored_node_accepts_its_first_code_and_no_later_finding(file, load):
    with paxos.blocking.open_node(file, 1, machines=load()) as node:
        node.client.read_barrier()
    record_path(file).unlink()
    start(file, load("uuid4()"))
    with pytest.raises(MachineInvalid):
        start(file, load("uuid4()", "time.time()"))


def test_joining_node_accepts_the_code_that_a_new_cluster_refuses(file, load):
    with pytest.raises(MachineInvalid):
        trio.run(open_validated_storage, file, 1, load("uuid4()"))
    joined = replace(file, joined=file.nodes)
    storage, _ = trio.run(open_validated_storage, joined, 1, load("uuid4()"))
    storage.close()
