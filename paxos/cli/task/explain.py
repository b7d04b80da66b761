"""``paxos task explain``: a task's placement decision, and its current cost on each node.

This module only formats the result. The replicas compute costs and choose the node in
``placement``.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, NamedTuple

import click

from paxos.cli.config.common import read_level_option
from paxos.cli.connect import run
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.output import print_json, print_line, print_table
from paxos.cli.task.common import open_task_log
from paxos.cli.task.fields import micros_to_number
from paxos.cli.task.options import task_log_options
from paxos.input.quantities import amount_text, duration_text, timestamp_text
from statemachines.common.client import Level
from statemachines.task_log.format import DONE, POLICIES, READY, STATE_NAMES, Task
from statemachines.task_log.responses import Candidate, TaskExplanation

COST_COLUMNS = (
    *("node", "cost", "wait", "transfer", "compute"),
    *("price", "energy", "finish", "note"),
)


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("show why a task is on its node, and its cost on other nodes", "paxos task explain t-1"),
        ("print JSON", "paxos task explain t-1 --json"),
    ],
)
@read_level_option
@click.argument("task_id", metavar="ID")
@task_log_options
def explain(target: Target, *, machine: str, level: Level, task_id: str) -> None:
    """Explain a task's placement and its cost on each node.

    "wait" is the time until the node has capacity, "transfer" the time to send the input, and
    "compute" the run time. "cost" is the value that the task's policy minimizes; ties are broken by
    node name. Ineligible nodes are listed with the reason. Exits with status 1 if the task does not
    exist.
    """

    async def execute() -> TaskExplanation:
        async with open_task_log(target, machine) as log:
            explanation = await log.explain(task_id, level)
            task = (await log.get_detailed(task_id, level)).task
        return replace(explanation, task=explanation.task._replace(hold=task.hold if task else ""))

    explanation = run(execute)
    if target.json:
        print_json(_explanation_fields(explanation))
        return
    print_line(_placement_text(explanation))
    placement = _recorded_placement(explanation.task)
    if placement is not None:
        print_line(placement.text())
    if explanation.candidates:
        rows = [_cost_row(each, explanation.chosen) for each in explanation.candidates]
        print_table(COST_COLUMNS, rows, optional_columns=("energy", "price", "transfer", "wait"))
    for node, reason in explanation.refused:
        print_line(f"not on {node}: {reason}")


def _placement_text(explanation: TaskExplanation) -> str:
    task = explanation.task
    location = f"on {task.node}" if task.node else "on no node"
    text = (
        f"{task.spec.id} is {STATE_NAMES[task.state]} {location}, by policy"
        f" {POLICIES[task.spec.policy]}"
    )
    if task.state >= DONE:
        return text
    if task.hold:
        return f"{text}; it waits for {task.hold}"
    if explanation.chosen is None and explanation.candidates and task.state == READY:
        return f"{text}; it waits for a node with free capacity"
    if explanation.chosen is None:
        return f"{text}; no node can run it now"
    wait_by_node = {each.node: each.wait for each in explanation.candidates}
    if (
        task.state == READY
        and explanation.chosen == task.node
        and wait_by_node.get(task.node)
        and 0 in wait_by_node.values()
    ):
        return f"{text}; waiting for {task.node} is predicted to be better than using a free node"
    timing_word = "again" if explanation.chosen == task.node else "now"
    return f"{text}; it would go to {explanation.chosen} {timing_word}"


class _Placement(NamedTuple):
    """The recorded placement decision, from ``Task.why``."""

    time: int
    wait: int
    delay: int
    compute: int
    price: int
    energy: int
    cost: int

    def text(self) -> str:
        """Format the decision as one line."""
        terms = (
            f"wait {duration_text(self.wait)}, transfer {duration_text(self.delay)},"
            f" compute {duration_text(self.compute)}, price {amount_text(self.price)},"
            f" energy {amount_text(self.energy)}"
        )
        timestamp, cost = timestamp_text(self.time), amount_text(self.cost)
        return f"placed there at {timestamp} for a cost of {cost}: {terms}"

    def fields(self) -> dict[str, Any]:
        """Return the decision as ``--json`` fields."""
        return {
            "time": timestamp_text(self.time),
            "cost": micros_to_number(self.cost),
        } | _cost_fields(self)


def _recorded_placement(task: Task) -> _Placement | None:
    return _Placement(*task.why) if task.why else None


def _cost_row(candidate: Candidate, chosen: str | None) -> tuple[str, ...]:
    notes = (
        ("chosen", candidate.node == chosen),
        ("late", candidate.late),
        ("preferred", candidate.preferred),
    )
    return (
        candidate.node,
        amount_text(candidate.cost),
        duration_text(candidate.wait),
        duration_text(candidate.delay),
        duration_text(candidate.compute),
        amount_text(candidate.price),
        amount_text(candidate.energy),
        timestamp_text(candidate.finish),
        ", ".join(note for note, applies in notes if applies),
    )


def _explanation_fields(explanation: TaskExplanation) -> dict[str, Any]:
    task = explanation.task
    placement = _recorded_placement(task)
    return {
        "id": task.spec.id,
        "state": STATE_NAMES[task.state],
        "node": task.node or None,
        "policy": POLICIES[task.spec.policy],
        "hold": task.hold or None,
        "placed": None if placement is None else placement.fields(),
        "chosen": explanation.chosen,
        "candidates": [_candidate_fields(each) for each in explanation.candidates],
        "refused": [{"node": node, "reason": reason} for node, reason in explanation.refused],
        "slot": explanation.slot,
    }


def _candidate_fields(candidate: Candidate) -> dict[str, Any]:
    return {
        "node": candidate.node,
        "cost": micros_to_number(candidate.cost),
        **_cost_fields(candidate),
        "finish": timestamp_text(candidate.finish),
        "late": candidate.late,
        "preferred": candidate.preferred,
    }


def _cost_fields(costs: Candidate | _Placement) -> dict[str, Any]:
    return {
        "wait_s": micros_to_number(costs.wait),
        "transfer_s": micros_to_number(costs.delay),
        "compute_s": micros_to_number(costs.compute),
        "price": micros_to_number(costs.price),
        "energy": micros_to_number(costs.energy),
    }
