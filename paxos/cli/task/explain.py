"""``paxos task explain``: a task's placement decision, and its current cost on each node.

This module only formats the result. The replicas compute costs and choose the node in
``placement``.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import click

from paxos.cli.config.common import level_option
from paxos.cli.connect import run
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.output import print_json, print_line, print_table
from paxos.cli.task.common import open_log
from paxos.cli.task.fields import amount_number
from paxos.cli.task.options import log_options
from paxos.input.quantities import amount_text, duration_text, moment_text
from statemachines.common.client import Level
from statemachines.task_log.format import DONE, POLICIES, READY, STATES, Task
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
@level_option
@click.argument("task_id", metavar="ID")
@log_options
def explain(target: Target, *, machine: str, level: Level, task_id: str) -> None:
    """Explain a task's placement and its cost on each node.

    "wait" is the time until the node has capacity, "transfer" the time to send the input, and
    "compute" the run time. "cost" is the value that the task's policy minimizes; ties are broken by
    node name. Ineligible nodes are listed with the reason. Exits with status 1 if the task does not
    exist.
    """

    async def act() -> TaskExplanation:
        async with open_log(target, machine) as log:
            return await log.explain(task_id, level)

    told = run(act)
    if target.json:
        print_json(_explanation_fields(told))
        return
    print_line(_placement_text(told))
    placed = _placed(told.task)
    if placed is not None:
        print_line(placed.text())
    if told.candidates:
        rows = [_cost_row(each, told.chosen) for each in told.candidates]
        print_table(COST_COLUMNS, rows, spare=("energy", "price", "transfer", "wait"))
    for node, reason in told.refused:
        print_line(f"not on {node}: {reason}")


def _placement_text(told: TaskExplanation) -> str:
    task = told.task
    where = f"on {task.node}" if task.node else "on no node"
    text = f"{task.spec.id} is {STATES[task.state]} {where}, by policy {POLICIES[task.spec.policy]}"
    if task.state >= DONE:
        return text
    if told.chosen is None and told.candidates and task.state == READY:
        return f"{text}; it waits for a node with free capacity"
    if told.chosen is None:
        return f"{text}; no node can run it now"
    waits = {each.node: each.wait for each in told.candidates}
    if (
        task.state == READY
        and told.chosen == task.node
        and waits.get(task.node)
        and 0 in waits.values()
    ):
        return f"{text}; waiting for {task.node} is predicted to be better than using a free node"
    again = "again" if told.chosen == task.node else "now"
    return f"{text}; it would go to {told.chosen} {again}"


class _Placed(NamedTuple):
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
        when, cost = moment_text(self.time), amount_text(self.cost)
        return f"placed there at {when} for a cost of {cost}: {terms}"

    def fields(self) -> dict[str, Any]:
        """Return the decision as ``--json`` fields."""
        return {"time": moment_text(self.time), "cost": amount_number(self.cost)} | _term_fields(
            self
        )


def _placed(task: Task) -> _Placed | None:
    return _Placed(*task.why) if task.why else None


def _cost_row(each: Candidate, chosen: str | None) -> tuple[str, ...]:
    notes = (
        ("chosen", each.node == chosen),
        ("late", each.late),
        ("preferred", each.preferred),
    )
    return (
        each.node,
        amount_text(each.cost),
        duration_text(each.wait),
        duration_text(each.delay),
        duration_text(each.compute),
        amount_text(each.price),
        amount_text(each.energy),
        moment_text(each.finish),
        ", ".join(note for note, holds in notes if holds),
    )


def _explanation_fields(told: TaskExplanation) -> dict[str, Any]:
    task = told.task
    placed = _placed(task)
    return {
        "id": task.spec.id,
        "state": STATES[task.state],
        "node": task.node or None,
        "policy": POLICIES[task.spec.policy],
        "placed": None if placed is None else placed.fields(),
        "chosen": told.chosen,
        "candidates": [_candidate_fields(each) for each in told.candidates],
        "refused": [{"node": node, "reason": reason} for node, reason in told.refused],
        "slot": told.slot,
    }


def _candidate_fields(each: Candidate) -> dict[str, Any]:
    return {
        "node": each.node,
        "cost": amount_number(each.cost),
        **_term_fields(each),
        "finish": moment_text(each.finish),
        "late": each.late,
        "preferred": each.preferred,
    }


def _term_fields(terms: Candidate | _Placed) -> dict[str, Any]:
    return {
        "wait_s": amount_number(terms.wait),
        "transfer_s": amount_number(terms.delay),
        "compute_s": amount_number(terms.compute),
        "price": amount_number(terms.price),
        "energy": amount_number(terms.energy),
    }
