"""Random commands for tasks with groups, rates, reactions, parents, deferrals and logs.

Workers restart and let their claims expire, and the limits keep changing.
"""

from __future__ import annotations

import random

from jepsen_like.sim.invariants.task_lifecycle import LifecycleChecker
from statemachines.task_log import format as fmt
from statemachines.task_log import requests
from statemachines.task_log.format import CLAIMED, DONE, MICRO, Task, TaskSpec, Wanted

_KINDS = "xxxy"
_UNFINISHED_MAX = 12


def generate_lifecycle_command(rng: random.Random, state: LifecycleChecker, number: int) -> bytes:
    """Generate a command that is likely to succeed in the current state."""
    name, sample, tasks = rng.choice("ab"), rng.random(), list(state.tasks.values())
    unfinished = [task for task in tasks if task.state < DONE]
    claimed = [task for task in unfinished if task.state == CLAIMED]
    failed = [task for task in tasks if task.state > DONE]
    if (node := state.nodes.get(name)) is None or sample < 0.03:
        lease = rng.choice((2, 60, 60)) * MICRO
        spec = requests.node_spec(name, "cloud", lease=lease, capacity=3 * MICRO)
        return requests.declare_command(spec, 0, None, 3)
    if sample < 0.15:
        rate = rng.choice((None, 1, 4, 4, 15))
        return requests.limit_command(rng.choice(_KINDS), rng.choice((1, 1, 2, 3)), rate)
    if len(unfinished) < 2 or (sample < 0.3 and len(unfinished) < _UNFINISHED_MAX):
        count = rng.randint(1, 4)
        specs = [_random_task(rng, f"t{number}-{each}", tasks) for each in range(count)]
        return requests.submit_command(specs, wait_for_node=True)
    if sample < 0.6 and (pipelines := _with_finished_step(unfinished, state.tasks)):
        return requests.cancel_command(rng.choice(pipelines))
    if sample < 0.37:
        return requests.cancel_command(rng.choice(unfinished).spec.id)
    if sample < 0.4 and failed:
        return requests.retry_command(rng.choice(failed).spec.id)
    if sample < 0.75 and claimed:
        return _report_command(rng, rng.choice(claimed), number)
    if sample > 0.92:
        return requests.claim_command(name, node.registration, 3, rng.choice((1, 40)) * MICRO // 4)
    reports = [(fmt.COMPLETE, each.spec.id, each.token, b"") for each in claimed[: number % 2]]
    seen = max(task.token for task in tasks)
    awaited = (rng.choice(unfinished).spec.id,)
    wanted = Wanted(rng.randrange(4), rng.randrange(2), rng.randrange(2), awaited)
    return requests.exchange_command(name, node.registration, seen, reports, wanted)


def _with_finished_step(unfinished: list[Task], tasks: dict[str, Task]) -> list[str]:
    """Return the IDs of the unfinished tasks that have an unfinished one below a finished step."""
    steps = (tasks.get(each.spec.parent) for each in unfinished)
    parents = {step.spec.parent for step in steps if step is not None and step.state >= DONE}
    return [each.spec.id for each in unfinished if each.spec.id in parents]


def _random_task(rng: random.Random, task_id: str, tasks: list[Task]) -> TaskSpec:
    spec = requests.task_spec(
        task_id,
        rng.choice(_KINDS),
        priority=rng.randrange(2),
        attempts=rng.randint(1, 2),
        backoff=MICRO // 4,
        not_before=rng.randrange(2),  # a date, which a deferral must not be confused with
        deadline_in=rng.choice((None, None, None, MICRO)),
        group=rng.choice(("", "g", "g", "h")),
        on_failure=rng.choice(("", "undo", "y")),
    )
    # An attempt that has ended may still be running, and submit tasks.
    started = [each for each in tasks if each.token and (each.state < DONE or rng.random() < 0.3)]
    if not started or rng.random() < 0.3:
        return spec
    subtasks = [each for each in started if each.spec.parent]
    parent = rng.choice(subtasks if subtasks and rng.random() < 0.7 else started)
    is_foreign = rng.random() < 0.15  # the submitter has that ID in another task log
    token = rng.choice((parent.created, fmt.COUNT_MAX)) if is_foreign else parent.token
    return spec._replace(parent=parent.spec.id, parent_token=token)


def _report_command(rng: random.Random, task: Task, number: int) -> bytes:
    task_id, token, sample = task.spec.id, task.token, rng.random()
    if sample < 0.15:
        return requests.defer_command(task_id, token, rng.choice((0, MICRO // 2)))
    if sample < 0.45:  # each starts at the beginning, as after a lost response
        text = b"".join(b"<%d %d>\n" % (token, line) for line in range(rng.randint(1, 3)))
        return requests.append_log_command(task_id, token, 0, text)
    if sample < 0.65:
        return requests.fail_command(task_id, token, f"error {number}", sample < 0.6)
    return requests.complete_command(task_id, token, b"")
