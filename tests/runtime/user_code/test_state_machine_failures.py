"""How a node reports state machine exceptions and divergence."""

from __future__ import annotations

import io
import json
from contextlib import AsyncExitStack
from hashlib import blake2b

import pytest
import structlog

import paxos
from paxos.core.acl import Grant, refusal
from paxos.core.ids import Voter
from paxos.logging import setup as log_setup
from paxos.runtime.user_code.command_errors import DISTINCT_ERRORS_MAX, CommandErrorLogger
from tests.runtime.conftest import Ledger


@pytest.fixture
def lines():
    """Configure structlog, and return a function that lists the events logged so far."""
    stream = io.StringIO()
    log_setup.configure("json", stream=stream)
    yield lambda: [json.loads(line) for line in stream.getvalue().splitlines()]
    structlog.reset_defaults()


class DivergentLedger(Ledger):
    """Returns a node-specific result from its third command on, as if it read a clock."""

    def __init__(self, own: bytes) -> None:
        super().__init__()
        self.own = own

    def apply(self, command, at):
        super().apply(command, at)
        return b"" if len(self.commands) < 3 else self.own


class CrashingLedger(Ledger):
    """Fails on a command that it should refuse."""

    def apply(self, command, at):
        return b"%d" % (1 // int(command))


class FailingSnapshot(Ledger):
    """Cannot write its state."""

    def snapshot(self):
        raise TypeError("a set has no order")


class LazilyFailingSnapshot(Ledger):
    """Fails only when its snapshot is iterated."""

    def snapshot(self):
        yield b"chunk"
        raise TypeError("a set has no order")


@pytest.mark.parametrize("machine", [FailingSnapshot, LazilyFailingSnapshot])
async def test_snapshot_exception_is_reported_and_the_node_keeps_serving(
    machine: type[Ledger], lines
) -> None:
    async with paxos.open_local({"ledger": machine}, replicas=1) as client:
        await client.submit("ledger", b"x")
        (status,) = (await client.status()).values()
        assert status["digest"] == ""
        with pytest.raises(paxos.PaxosError):
            await client.take_snapshot()
        (status,) = (await client.status()).values()
        assert "a set has no order" in str(status)
        assert (await client.submit("ledger", b"x")).data == b"2"
    assert any("a set has no order" in line.get("exception", "") for line in lines())


@pytest.mark.usefixtures("autojump_clock")
async def test_diverged_nodes_report_the_first_differing_slot_in_status_and_log(lines) -> None:
    cluster = paxos.memory_cluster(3)
    async with AsyncExitStack() as stack:
        nodes = []
        for node in cluster.urls:
            machines = {"ledger": DivergentLedger(b"%d" % node)}
            opened = paxos.open_node(cluster, node, machines=machines)
            nodes.append(await stack.enter_async_context(opened))
        client = await stack.enter_async_context(paxos.open_client(cluster))
        slots = [(await client.submit("ledger", b"%d" % number)).slot for number in range(2)]
        with pytest.raises(paxos.OutcomeUnknown, match="disagree"):
            await client.submit("ledger", b"2")
        slots.append(slots[1] + 1)
        for node in nodes:
            number = node.status()["node"]
            await node.wait_status(lambda status: set(status.differs.values()) == {slots[2]})
            assert set(node.status()["differs"].values()) == {slots[2]}
            told = number, slots[2]
            await node.wait_status(
                lambda _, told=told: told in [(line["node"], line.get("slot")) for line in lines()]
            )
            await node.wait_status(lambda status: len(status.differences) == 2)
            for other, found in node.status()["differences"].items():
                expected = {"slot": slots[2], "request": "1.3", "command": "'2'"}
                gave = {"here": f"'{number}'", "there": f"'{other}'"}
                assert found == expected | gave
                # The log has no values.
                digests = {
                    key: f"digest {blake2b(value[1:-1].encode(), digest_size=8).hexdigest()}"
                    for key, value in gave.items()
                }
                told = {"node": number, "other": int(other), **found, "command": None, **digests}
                await node.wait_status(
                    lambda _, told=told: any(told.items() <= line.items() for line in lines())
                )


@pytest.mark.usefixtures("autojump_clock")
async def test_every_node_logs_a_state_machine_exception_once(lines) -> None:
    cluster = paxos.memory_cluster(3)
    async with AsyncExitStack() as stack:
        nodes = []
        for node in cluster.urls:
            opened = paxos.open_node(cluster, node, machines={"ledger": CrashingLedger()})
            nodes.append(await stack.enter_async_context(opened))
        client = await stack.enter_async_context(paxos.open_client(cluster))
        for _ in range(2):
            with pytest.raises(paxos.RequestFailed, match="ZeroDivisionError"):
                await client.submit("ledger", b"0")
        done = await client.submit("ledger", b"1")
        for node in nodes:
            await node.wait_applied(done.slot)
    told = [line for line in lines() if line.get("machine") == "ledger"]
    assert sorted(line["node"] for line in told) == [1, 2, 3]
    assert all("1 // int(command)" in line["exception"] for line in told)


def test_divergence_is_logged_again_only_when_it_changes(lines) -> None:
    troubles = CommandErrorLogger(log_setup.logger())
    for differing in ({}, {Voter(2, 1): 9}, {Voter(2, 1): 9}, {Voter(2, 1): 5, Voter(3, 1): 5}):
        troubles.log_divergence(differing)
    assert [(line["other"], line["slot"]) for line in lines()] == [(2, 9), (2, 5), (3, 5)]


def test_state_machine_exceptions_are_logged_once_per_kind_with_traceback(lines) -> None:
    troubles = CommandErrorLogger(log_setup.logger())

    def fail(machine: str, slot: int, what: type[Exception]) -> None:
        try:
            raise what("the text")
        except what as error:
            troubles.log_exception(machine, slot, error)

    for slot in range(3):
        fail("bank", slot, KeyError)
    fail("bank", 3, TypeError)
    fail("store", 4, TypeError)
    assert [(line["machine"], line["slot"]) for line in lines()] == [
        ("bank", 0),
        ("bank", 3),
        ("store", 4),
    ]
    assert "in fail\n    raise what" in lines()[0]["exception"]
    assert lines()[0]["exception"].endswith("KeyError: 'the text'")
    for number in range(DISTINCT_ERRORS_MAX + 1):
        fail(f"m{number}", 5, ValueError)
    assert len(lines()) == DISTINCT_ERRORS_MAX


def test_distinct_exceptions_raised_at_the_same_library_line_are_both_logged(lines) -> None:
    troubles = CommandErrorLogger(log_setup.logger())
    for bug in (
        lambda: json.loads("?"),
        lambda: json.loads("!"),
    ):
        with pytest.raises(json.JSONDecodeError) as caught:
            bug()
        troubles.log_exception("bank", 1, caught.value)
    assert len(lines()) == 2


def test_repeated_permission_denial_is_logged_once(lines) -> None:
    troubles = CommandErrorLogger(log_setup.logger())
    for _ in range(3):
        troubles.log_exception("config", 7, refusal("bob", Grant("bob", "write", "config", "a")))
    (line,) = lines()
    assert (line["event"], line["level"], line["slot"]) == ("refused", "warning", 7)
    assert "bob may not write a in config" in line["why"]
