"""An error in a command reaches Sentry once, however often the command runs again."""

from __future__ import annotations

import json
import logging
import subprocess
import sys
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

import pytest

import paxos
from paxos import typed
from paxos.testing.processes import free_base_port
from tests.waiting import HANG_GUARD_S

BOTH_ERRORS = ["paxos", "shop ZeroDivisionError"]

log = paxos.CommandLogger(logging.getLogger("greeter"))


def run(scenario, directory, port):
    """Return the number of orders and the new events after each step, and the log."""
    program = Path(__file__).with_name("reporting_shop.py")
    command = [sys.executable, program, scenario, directory / "data", str(port)]
    child = subprocess.run(
        command, capture_output=True, text=True, timeout=HANG_GUARD_S, check=False
    )
    assert child.returncode == 0, child.stderr
    return list(map(json.loads, child.stdout.splitlines())), child.stderr


@pytest.mark.slow
def test_restart_sends_no_old_error_but_a_new_one_of_the_same_kind(tmp_path):
    port = free_base_port(1)
    for orders in range(3):
        assert run("restart", tmp_path, port)[0] == [[orders, []], [orders + 1, BOTH_ERRORS]]


@pytest.mark.slow
def test_followers_catch_up_and_a_full_restart_send_nothing(tmp_path):
    steps, text = run("cluster", tmp_path, free_base_port(3))
    assert steps == [[1, BOTH_ERRORS], [1, []], [1, []]]
    assert "WARNING:paxos:state machine raised" in text  # a follower still has the traceback


@pytest.mark.slow
def test_trial_runs_of_open_local_send_nothing(tmp_path):
    assert run("local", tmp_path, 0)[0] == [[1, BOTH_ERRORS]]


@dataclass
class Empty(typed.State):
    pass


@dataclass(frozen=True)
class Greet(typed.Command[Empty, bool]):
    def apply(self, state, at):
        log.info("hello %s", "Ann", extra={"slot": at.slot})
        return log.isEnabledFor(logging.INFO)


@dataclass(frozen=True)
class Ask(typed.Query[Empty, None]):
    def answer(self, state):
        log.info("asked")


async def test_logger_keeps_the_record_and_logs_everything_outside_commands(caplog):
    caplog.set_level(logging.INFO, "greeter")
    async with paxos.open_local({"m": lambda: typed.Machine(Empty, Greet, Ask)}) as client:
        assert await typed.Client(client, "m").submit(Greet())  # equal in all nine runs
        await typed.Client(client, "m").read(Ask())
    log.info("done")
    records = [each for each in caplog.records if each.name == "greeter"]
    assert [each.getMessage() for each in records] == ["hello Ann", "asked", "done"]
    assert (records[0].funcName, records[0].slot > 0) == ("apply", True)


async def test_each_leader_logs_only_the_commands_that_it_has_proposed(caplog):
    caplog.set_level(logging.INFO, "greeter")
    async with paxos.open_local({"m": lambda: typed.Machine(Empty, Greet)}) as client:
        for leader in (1, 2, 3, 1):
            await client.transfer_leader(leader)
            await typed.Client(client, "m").submit(Greet())
    slots = [each.slot for each in caplog.records if each.name == "greeter"]
    assert len(slots) == len(set(slots)) == 4


def test_query_that_logs_can_still_move_to_a_thread():
    assert typed.Machine(Empty, Ask)._place_query(b"Ask").allows_thread


def test_logger_name_instead_of_a_logger_is_refused():
    with pytest.raises(TypeError, match="getLogger"):
        paxos.CommandLogger("shop")


@dataclass
class Visits(typed.State):
    counts: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))


@dataclass(frozen=True)
class LogCarelessly(typed.Command[Visits, list[str]]):
    def apply(self, visits, at):
        visits.counts["bob"] += 1
        log.warning("reserved key", extra={"name": "ann"})
        log.warning("unknown argument", user="ann")
        log.warning("too few: %s %s", visits.counts)
        log.warning("%(ann)d visits", visits.counts)
        return list(visits.counts)


def test_careless_log_calls_have_the_same_effect_on_every_replica(caplog, capsys):
    machines = {"m": lambda: typed.Machine(Visits, LogCarelessly)}
    with paxos.blocking.open_local(machines) as client:
        for _ in range(2):  # replicas that differed would hold the second
            assert typed.BlockingClient(client, "m").submit(LogCarelessly()) == ["bob", "ann"]
    assert [each.getMessage() for each in caplog.records if each.name == "greeter"] == [
        "0 visits"
    ] * 2
    assert "Attempt to overwrite 'name'" in capsys.readouterr().err
