"""The choice of a scenario's first commands, so that they build up a state.

Random commands are mostly rejected: a comment needs an article, which needs a user. A trial on a
standalone machine costs far less than a step on a cluster, so it finds commands that succeed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from random import Random

from jepsen_like.harness.machine_calls import Factory, call
from jepsen_like.harness.scenario import REUSE_SEED_MAX, Ask, Scenario
from jepsen_like.harness.value_reuse import ValuePool
from paxos.core.state_machine import request_name
from paxos.testing.state_machine_suite import stamp_for, stamps

WARM_UP_COMMAND_COUNT = 12
"""The number of commands at the start of each scenario, if the strategy is derived."""

ATTEMPTS_PER_COMMAND = 5
"""How often each type of command is tried at one position, with different arguments."""


def plan_warm_up(scenario: Scenario, factory: Factory) -> Scenario:
    """Replace the first commands of a scenario with any of its commands that succeed there.

    The command that has succeeded least often is tried first. A crash counts as a success, so that
    the run reports it. If all are rejected, the step stays as it is.
    """
    steps = list(scenario.steps)
    commands = {index: step for index, step in enumerate(steps) if isinstance(step, Ask)}
    templates: dict[bytes, list[bytes]] = {}
    for step in commands.values():
        templates.setdefault(request_name(step.command), []).append(step.command)
    machine, successes = factory(), Counter[bytes]()
    pool, rng = ValuePool([machine]), Random(repr(commands))
    for index, at in zip(list(commands)[:WARM_UP_COMMAND_COUNT], stamps(), strict=False):
        names = sorted(templates, key=lambda name: (successes[name], rng.random()))
        for template, seed in _iter_attempts([templates[name] for name in names], rng):
            command = pool.fill(template, seed)
            answer = call(machine.apply, command, stamp_for(machine, at))
            if answer is not None and (answer.crashed or not answer.failed):
                steps[index] = Ask(1, template, reuse_seed=seed)
                successes[request_name(template)] += 1
                if not answer.failed:
                    pool.record(command, seed, answer.data)
                break
    return replace(scenario, steps=tuple(steps))


def _iter_attempts(groups: Sequence[Sequence[bytes]], rng: Random) -> Iterator[tuple[bytes, int]]:
    for templates in groups:
        for _ in range(ATTEMPTS_PER_COMMAND):
            yield rng.choice(templates), rng.randint(1, REUSE_SEED_MAX)
