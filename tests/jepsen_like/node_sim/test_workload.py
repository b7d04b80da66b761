"""The checks of the clients' results reject each kind of wrong result."""

from __future__ import annotations

import json
from random import Random
from types import SimpleNamespace

import pytest
import trio

import paxos
from jepsen_like.node_sim.nodes.context import PlannedRun
from jepsen_like.node_sim.nodes.hosts import Hosts
from jepsen_like.node_sim.nodes.journal import encode_append
from jepsen_like.node_sim.nodes.workload import Workload
from jepsen_like.outcome import Violation
from paxos.core.state_machine import Stamp

PROCESS = SimpleNamespace(name="client", rng=Random(0))


class ScriptedClient:
    """Gives the results in order, and raises those that are exceptions."""

    def __init__(self, *results):
        self._results = list(results)

    async def submit(self, *_, **__):
        if isinstance(result := self._results.pop(0), Exception):
            raise result
        return SimpleNamespace(slot=1, data=json.dumps(result).encode())

    read = submit


def make_workload(last_read: list[int]) -> Workload:
    """Acknowledge the writes 0 and 1, refuse 2, leave 3 unknown, and then read."""
    workload = Workload(PlannedRun(0, None))
    client = ScriptedClient(1, 2, paxos.RequestRefused(""), paxos.OutcomeUnknown(""), last_read)
    for _ in range(4):
        trio.run(workload.append, PROCESS, client, "a")
    trio.run(workload.read, PROCESS, client, "a")
    return workload


@pytest.mark.parametrize("final", [[0, 1], [0, 1, 3]])
def test_unknown_write_may_be_present_or_absent(final):
    workload = make_workload(final)
    workload.check_final_lists({"a": final})
    workload.check_history()


@pytest.mark.parametrize(
    ("read", "final", "problem"),
    [
        ([0], [0], "acknowledged write 1"),
        ([], [1, 0], "acknowledged write 0"),
        ([0, 1], [0, 1, 3, 3], "write 3 is there 2 times"),
        ([0, 1], [0, 1, 2], "refused write 2"),
        ([0, 1, 3], [0, 1], "has read"),
    ],
)
def test_wrong_final_list_is_a_violation(read, final, problem):
    with pytest.raises(Violation, match=problem):
        make_workload(read).check_final_lists({"a": final})


def test_stale_linearizable_read_is_a_violation():
    with pytest.raises(Violation) as caught:
        make_workload([0]).check_history()
    assert caught.value.name == "linearizable history"


def test_different_commands_at_one_position_are_a_violation():
    hosts = Hosts(PlannedRun(0, None), None)
    for name in ("node-1", "node-2"):
        hosts.make_machine(name).apply(encode_append("a", 0, b"same"), Stamp(7, 0, 0))
    hosts.compare_machines()
    hosts.make_machine("node-3").apply(encode_append("a", 0, b"other"), Stamp(7, 0, 0))
    with pytest.raises(Violation, match=r"node-3 and node-1 .* slot 7"):
        hosts.compare_machines()
