"""Shrinking of a failing scenario: fewer steps, nodes, clients and faults, then simpler commands.

Steps are removed in successively smaller groups, and the rest is simplified until nothing changes
(delta debugging: Zeller and Hildebrandt, "Simplifying and isolating failure-inducing input", 2002).
Commands and queries come from the user's strategies, so Hypothesis shrinks them in the remaining
steps. Shrinking the scenario directly takes fewer runs than shrinking Hypothesis's random choices.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace

import hypothesis
from hypothesis import HealthCheck, Phase, Verbosity, settings
from hypothesis import strategies as st

from jepsen_like.harness.scenario import (
    LEADER,
    Ask,
    Cut,
    Mend,
    NextTimer,
    PowerCut,
    Read,
    Scenario,
    Step,
    Upgrade,
    Wait,
    Watch,
)

Breaks = Callable[[Scenario], bool]
"""Returns whether a scenario still violates the property."""
Sources = Mapping[type[Step], st.SearchStrategy[bytes] | None]
"""The strategy that generates the payload of each step type."""

PAIRS_STEPS_MAX = 12
"""The maximum scenario length, in steps, at which removing pairs of steps is tried.

Trying every pair then takes at most 66 runs.
"""
TEXT_EXAMPLES = 100
"""The number of alternative payloads tried for the remaining steps."""


def shrink(scenario: Scenario, breaks: Breaks, sources: Sources) -> Scenario:
    """Return the smallest failing scenario that can be found.

    Args:
        scenario: A failing scenario.
        breaks: Runs a candidate and returns whether it still fails.
        sources: The strategies that generate alternative payloads.
    """
    smaller = _shorten(scenario, breaks)
    # Hypothesis prefers fewer draws, so a payload that may be kept is rarely replaced. Allow that
    # only if replacing all of them loses the failure.
    worded = _reword(smaller, breaks, sources, may_keep=False)
    worded = worded or _reword(smaller, breaks, sources, may_keep=True) or smaller
    return smaller if worded == smaller else _shorten(worded, breaks)


def _shorten(scenario: Scenario, breaks: Breaks) -> Scenario:
    """Remove steps and simplify, one change at a time, while the scenario still fails."""
    scenario = _drop_steps(scenario, breaks)
    again = True
    while again:
        again = False
        for simpler in _simpler(scenario):
            if breaks(simpler):
                scenario, again = _drop_steps(simpler, breaks), True
                break
    return scenario


def _drop_steps(scenario: Scenario, breaks: Breaks) -> Scenario:
    length = max(1, len(scenario.steps) // 2)
    while True:
        scenario, dropped = _drop_groups(scenario, length, breaks)
        if length == 1 and not dropped:
            shorter = _drop_pair(scenario, breaks)
            if shorter is None:
                return scenario
            scenario = shorter
        length = max(1, length // 2)


def _drop_pair(scenario: Scenario, breaks: Breaks) -> Scenario | None:
    """Remove two steps that can only be removed together. Return None if there is no such pair."""
    steps = scenario.steps
    if len(steps) > PAIRS_STEPS_MAX:
        return None
    for one, other in itertools.combinations(range(len(steps)), 2):
        kept = steps[:one] + steps[one + 1 : other] + steps[other + 1 :]
        shorter = replace(scenario, steps=kept)
        if breaks(shorter):
            return shorter
    return None


def _drop_groups(scenario: Scenario, length: int, breaks: Breaks) -> tuple[Scenario, bool]:
    """Remove groups of steps, starting at the end, since steps after the failure are irrelevant."""
    start, dropped = len(scenario.steps) - length, False
    while start > -length:
        steps = scenario.steps
        kept = steps[: max(start, 0)] + steps[max(start + length, 0) :]
        shorter = replace(scenario, steps=kept)
        if len(kept) < len(steps) and breaks(shorter):
            scenario, dropped = shorter, True
        start -= length
    return scenario, dropped


# --- single simplifications -----------------------------------------------------------------------


def _simpler(scenario: Scenario) -> Iterator[Scenario]:
    """Yield scenarios with one simplification each, the most valuable first."""
    steps = scenario.steps
    plain = tuple(_plain(step) for step in steps)
    yield from _if_other(scenario, Scenario(1, 1, plain))
    if scenario.upgrades:
        before = [step for step in plain if not isinstance(step, Upgrade)]
        yield from _if_other(scenario, Scenario(1, 1, (*before, Upgrade(1))))
    for nodes in range(1, scenario.nodes):
        folded = tuple(_fold(step, nodes, scenario.clients) for step in steps)
        yield replace(scenario, nodes=nodes, steps=folded)
    for clients in range(1, scenario.clients):
        folded = tuple(_fold(step, scenario.nodes, clients) for step in steps)
        yield replace(scenario, clients=clients, steps=folded)
    for index in range(len(scenario.weather)):
        weather = scenario.weather
        yield replace(scenario, weather=weather[:index] + weather[index + 1 :])
    if scenario.seed:
        yield replace(scenario, seed=0)
    for index, step in enumerate(steps):
        for simpler in _simpler_step(step):
            yield replace(scenario, steps=(*steps[:index], simpler, *steps[index + 1 :]))


def _if_other(one: Scenario, other: Scenario) -> Iterator[Scenario]:
    if other != one:
        yield other


def _plain(step: Step) -> Step:
    """Return the simplest form of a step."""
    simplest = _fold(step, 1, 1)
    while (simpler := next(_simpler_step(simplest), None)) is not None:
        simplest = simpler
    return simplest


def _fold(step: Step, nodes: int, clients: int) -> Step:
    """Renumber a step's node or client to fit the given numbers of nodes and clients."""
    if isinstance(step, Ask | Read | Watch):
        return replace(step, client=1 + (step.client - 1) % clients)
    if isinstance(step, PowerCut | Mend | Wait | NextTimer) or step.node == LEADER:
        return step
    return replace(step, node=1 + (step.node - 1) % nodes)


def _simpler_step(step: Step) -> Iterator[Step]:
    if isinstance(step, Ask | Read) and step.patience != "waits":
        yield replace(step, patience="waits")
    if isinstance(step, Read) and step.level != "linearizable":
        yield replace(step, level="linearizable")
    if isinstance(step, Cut):
        if step.shape != "isolate":
            yield replace(step, shape="isolate")
        if step.mode != "drop":
            yield replace(step, mode="drop")
    if isinstance(step, Wait) and step.milliseconds > 1:
        yield replace(step, milliseconds=step.milliseconds // 2)
    if isinstance(step, Ask | Read | Watch):
        if step.client > 1:
            yield replace(step, client=1)
    elif not isinstance(step, PowerCut | Mend | Wait | NextTimer) and step.node != 1:
        yield replace(step, node=1)


# --- payloads -------------------------------------------------------------------------------------


def _reword(
    scenario: Scenario, breaks: Breaks, sources: Sources, *, may_keep: bool
) -> Scenario | None:
    """Use Hypothesis to find the simplest failing payloads for the same steps, or return None."""
    texts = [_text(step) for step in scenario.steps]
    drawn = st.tuples(
        *(
            st.none() if text is None else _other(sources.get(type(step)), text, may_keep)
            for step, text in zip(scenario.steps, texts, strict=True)
        )
    )
    best: Scenario | None = None

    def explore(texts: tuple[bytes | None, ...]) -> None:
        nonlocal best
        steps = zip(scenario.steps, texts, strict=True)
        worded = replace(scenario, steps=tuple(_say(step, text) for step, text in steps))
        if breaks(worded):
            best = worded
            raise _StillBreaksError

    quietly = settings(
        max_examples=TEXT_EXAMPLES,
        database=None,
        deadline=None,
        derandomize=True,
        phases=(Phase.generate, Phase.shrink),
        print_blob=False,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
        verbosity=Verbosity.quiet,
    )
    try:
        quietly(hypothesis.given(drawn)(explore))()
    except _StillBreaksError:
        pass  # Hypothesis re-raises it for the smallest example
    return best


class _StillBreaksError(Exception):
    """Signals to Hypothesis that the scenario still fails with these payloads."""


def _other(
    source: st.SearchStrategy[bytes] | None, text: bytes, may_keep: bool
) -> st.SearchStrategy[bytes]:
    if source is None:
        return st.just(text)
    return source | st.just(text) if may_keep else source


def _text(step: Step) -> bytes | None:
    if isinstance(step, Ask):
        return step.command
    return step.query if isinstance(step, Read | Watch) else None


def _say(step: Step, text: bytes | None) -> Step:
    if text is None:
        return step
    if isinstance(step, Ask):
        return replace(step, command=text)
    return replace(step, query=text) if isinstance(step, Read | Watch) else step
