"""The simulated task workload, and its detection of a broken task log."""

from __future__ import annotations

import pytest

from jepsen_like.sim.runs.plan import generate_profile_plan
from jepsen_like.sim.simulation import simulate
from jepsen_like.workload import registers
from jepsen_like.workload.registers import NumberedTaskLog
from paxos.core.state_machine import Stamp
from statemachines.common.fields import unpack_fields
from statemachines.task_log import format as fmt
from statemachines.task_log import requests
from statemachines.task_log.format import FORMAT
from tests.jepsen_like.sim.seeds import profile_runs, require_no_violation


def test_tasks_profile_enables_only_the_task_workload() -> None:
    plans = [generate_profile_plan("tasks", seed) for seed in range(100)]
    assert all(plan.task_log and not plan.edge_config and not plan.beyond for plan in plans)
    assert not any(generate_profile_plan("swarm", seed).task_log for seed in range(20))


@pytest.mark.slow
def test_task_workload_under_faults_violates_no_invariant(first_seed: int) -> None:
    outcomes = require_no_violation(profile_runs("tasks", first_seed, 20))
    assert any(outcome.commands >= 200 for outcome in outcomes)


@pytest.mark.slow
def test_task_workload_is_deterministic() -> None:
    traces: list[list[str]] = [[], []]
    for trace in traces:
        simulate(2, sink=trace.append, plan=generate_profile_plan("tasks", 2))
    assert traces[0] == traces[1]
    assert any(" tasks" in line for line in traces[0])


class Unfenced(NumberedTaskLog):
    """Accepts any token as the current one, on every replica."""

    def apply(self, command: bytes, at: Stamp) -> bytes:
        fields = unpack_fields(command[8:], FORMAT)
        if fields[1] == fmt.COMPLETE:
            task = self._store.find(fields[2])
            if task is not None and task.state == fmt.CLAIMED:
                completion = requests.complete_command(fields[2], task.token, fields[4])
                command = command[:8] + completion
        return super().apply(command, at)


@pytest.mark.slow
def test_task_log_that_accepts_stale_tokens_is_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(registers, "NumberedTaskLog", Unfenced)
    found = next(each for each in profile_runs("tasks", 0, 60) if each.number is not None)
    assert found.number == 11, found.text
    assert "tasks: " in found.text
