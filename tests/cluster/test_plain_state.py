"""A new state machine needs a ``typed.State``, and a deployed plain state keeps running."""

from __future__ import annotations

import os
from dataclasses import dataclass
from functools import partial

import pytest

import paxos
from paxos import typed
from paxos.cluster.machines import MachineInvalid
from paxos.testing.processes import free_base_port
from tests.cli.replicas import paxos as run_cli


@dataclass
class Plain:
    money: int = 100


@dataclass
class Transactional(Plain, typed.State):
    pass


@dataclass(frozen=True)
class Pay(typed.Command[Plain, int]):
    amount: int

    def apply(self, state, at):
        state.money -= self.amount
        if state.money < 0:
            raise paxos.CommandFailed("overdrawn")
        return state.money


plain = partial(typed.Machine, Plain, Pay)
deployed = partial(plain, check_determinism=False)
transactional = partial(typed.Machine, Transactional, Pay)


def make_plain():
    return plain()


def open_node(directory, **machines):
    return paxos.blocking.open_node(data=directory, machines=machines)


def money_after_a_failure(directory, **machines):
    with open_node(directory, **machines) as node:
        bank = typed.BlockingClient(node.client, "bank")
        with pytest.raises(paxos.CommandFailed):
            bank.submit(Pay(101))
        return bank.submit(Pay(-500)) - 500


@pytest.fixture(autouse=True)
def own_port(monkeypatch):
    monkeypatch.setenv("PAXOS_URL", f"tcp://127.0.0.1:{free_base_port(1)}")


@pytest.mark.slow
def test_new_cluster_refuses_a_plain_state_at_every_start_until_it_is_corrected(tmp_path):
    for _ in range(2):
        with pytest.raises(MachineInvalid, match=r"class Plain\(typed.State\)"):
            money_after_a_failure(tmp_path, bank=plain)
    assert money_after_a_failure(tmp_path, bank=transactional) == 100


@pytest.mark.slow
def test_deployed_plain_state_keeps_running_but_no_other_can_be_added(tmp_path):
    assert money_after_a_failure(tmp_path, bank=deployed) == -1
    with pytest.raises(MachineInvalid, match="'second'"):
        money_after_a_failure(tmp_path, bank=plain, second=plain)
    with open_node(tmp_path, bank=plain) as node:
        assert typed.BlockingClient(node.client, "bank").submit(Pay(0)) == 499


@pytest.mark.slow
def test_new_cluster_runs_code_whose_earlier_version_had_a_plain_state(tmp_path):
    def converted():
        return transactional(version=2, previous=plain(), migrate=lambda old, at: Transactional())

    assert money_after_a_failure(tmp_path, bank=converted) == 100


@pytest.mark.slow
def test_restored_cluster_keeps_its_plain_state(tmp_path):
    backup, url = str(tmp_path / "backup"), os.environ["PAXOS_URL"]
    with open_node(tmp_path / "old", bank=deployed) as node:
        typed.BlockingClient(node.client, "bank").submit(Pay(1))
        assert run_cli("backup", backup, "--endpoints", url).exit_code == 0
    options = ("--url", url, "--machine", f"bank={__name__}:make_plain")
    assert run_cli("restore", backup, str(tmp_path / "new"), *options).exit_code == 0
    assert money_after_a_failure(tmp_path / "new", bank=plain) == -2
