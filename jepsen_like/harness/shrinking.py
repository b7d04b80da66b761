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

FailurePredicate = Callable[[Scenario], bool]
"""Returns whether a scenario still violates the property."""
PayloadStrategies = Mapping[type[Step], st.SearchStrategy[bytes] | None]
"""The strategy that generates the payload of each step type."""

PAIR_REMOVAL_STEPS_MAX = 12
"""The maximum scenario length, in steps, at which removing pairs of steps is tried.

Trying every pair then takes at most 66 runs.
"""
PAYLOAD_EXAMPLES_MAX = 100
"""The number of alternative payloads tried for the remaining steps."""


def shrink(
    scenario: Scenario, still_fails: FailurePredicate, payload_strategies: PayloadStrategies
) -> Scenario:
    """Return the smallest failing scenario that can be found.

    Args:
        scenario: A failing scenario.
        still_fails: Runs a candidate and returns whether it still fails.
        payload_strategies: The strategies that generate alternative payloads.
    """
    reduced_scenario = _minimize_scenario(scenario, still_fails)
    # Hypothesis prefers fewer draws, so a payload that may be kept is rarely replaced. Allow that
    # only if replacing all of them loses the failure.
    candidate = _shrink_payloads(
        reduced_scenario, still_fails, payload_strategies, allow_original_payload=False
    )
    candidate = (
        candidate
        or _shrink_payloads(
            reduced_scenario, still_fails, payload_strategies, allow_original_payload=True
        )
        or reduced_scenario
    )
    return (
        reduced_scenario
        if candidate == reduced_scenario
        else _minimize_scenario(candidate, still_fails)
    )


def _minimize_scenario(scenario: Scenario, still_fails: FailurePredicate) -> Scenario:
    """Remove steps and simplify, one change at a time, while the scenario still fails."""
    scenario = _drop_steps(scenario, still_fails)
    was_reduced = True
    while was_reduced:
        was_reduced = False
        for candidate in _simplifications(scenario):
            if still_fails(candidate):
                scenario, was_reduced = _drop_steps(candidate, still_fails), True
                break
    return scenario


def _drop_steps(scenario: Scenario, still_fails: FailurePredicate) -> Scenario:
    length = max(1, len(scenario.steps) // 2)
    while True:
        scenario, dropped = _drop_step_groups(scenario, length, still_fails)
        if length == 1 and not dropped:
            candidate = _drop_step_pair(scenario, still_fails)
            if candidate is None:
                return scenario
            scenario = candidate
        length = max(1, length // 2)


def _drop_step_pair(scenario: Scenario, still_fails: FailurePredicate) -> Scenario | None:
    """Remove two steps that can only be removed together. Return None if there is no such pair."""
    steps = scenario.steps
    if len(steps) > PAIR_REMOVAL_STEPS_MAX:
        return None
    for one, other in itertools.combinations(range(len(steps)), 2):
        kept = steps[:one] + steps[one + 1 : other] + steps[other + 1 :]
        candidate = replace(scenario, steps=kept)
        if still_fails(candidate):
            return candidate
    return None


def _drop_step_groups(
    scenario: Scenario, length: int, still_fails: FailurePredicate
) -> tuple[Scenario, bool]:
    """Remove groups of steps, starting at the end, since steps after the failure are irrelevant."""
    start, dropped = len(scenario.steps) - length, False
    while start > -length:
        steps = scenario.steps
        kept = steps[: max(start, 0)] + steps[max(start + length, 0) :]
        candidate = replace(scenario, steps=kept)
        if len(kept) < len(steps) and still_fails(candidate):
            scenario, dropped = candidate, True
        start -= length
    return scenario, dropped


# --- single simplifications -----------------------------------------------------------------------


def _simplifications(scenario: Scenario) -> Iterator[Scenario]:
    """Yield scenarios with one simplification each, the most valuable first."""
    steps = scenario.steps
    minimal_steps = tuple(_minimize_step(step) for step in steps)
    yield from _yield_if_changed(scenario, Scenario(1, 1, minimal_steps))
    if scenario.upgrades:
        before = [step for step in minimal_steps if not isinstance(step, Upgrade)]
        yield from _yield_if_changed(scenario, Scenario(1, 1, (*before, Upgrade(1))))
    for nodes in range(1, scenario.nodes):
        renumbered_steps = tuple(_renumber(step, nodes, scenario.clients) for step in steps)
        yield replace(scenario, nodes=nodes, steps=renumbered_steps)
    for clients in range(1, scenario.clients):
        renumbered_steps = tuple(_renumber(step, scenario.nodes, clients) for step in steps)
        yield replace(scenario, clients=clients, steps=renumbered_steps)
    for index in range(len(scenario.weather)):
        network_faults = scenario.weather
        yield replace(scenario, weather=network_faults[:index] + network_faults[index + 1 :])
    if scenario.seed:
        yield replace(scenario, seed=0)
    for index, step in enumerate(steps):
        candidates = list(_step_simplifications(step))
        # Not in ``_minimize_step``: a failure that needs a returned ID is lost without its seed.
        if isinstance(step, Ask | Read | Watch) and step.reuse_seed:
            candidates.append(replace(step, reuse_seed=0))
        for candidate in candidates:
            yield replace(scenario, steps=(*steps[:index], candidate, *steps[index + 1 :]))


def _yield_if_changed(one: Scenario, other: Scenario) -> Iterator[Scenario]:
    if other != one:
        yield other


def _minimize_step(step: Step) -> Step:
    """Return the simplest form of a step."""
    result = _renumber(step, 1, 1)
    while (candidate := next(_step_simplifications(result), None)) is not None:
        result = candidate
    return result


def _renumber(step: Step, nodes: int, clients: int) -> Step:
    """Renumber a step's node or client to fit the given numbers of nodes and clients."""
    if isinstance(step, Ask | Read | Watch):
        return replace(step, client=1 + (step.client - 1) % clients)
    if isinstance(step, PowerCut | Mend | Wait | NextTimer) or step.node == LEADER:
        return step
    return replace(step, node=1 + (step.node - 1) % nodes)


def _step_simplifications(step: Step) -> Iterator[Step]:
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


def _shrink_payloads(
    scenario: Scenario,
    still_fails: FailurePredicate,
    payload_strategies: PayloadStrategies,
    *,
    allow_original_payload: bool,
) -> Scenario | None:
    """Use Hypothesis to find the simplest failing payloads for the same steps, or return None."""
    payloads = [_payload(step) for step in scenario.steps]
    strategy = st.tuples(
        *(
            st.none()
            if payload is None
            else _payload_strategy(
                payload_strategies.get(type(step)), payload, allow_original_payload
            )
            for step, payload in zip(scenario.steps, payloads, strict=True)
        )
    )
    best: Scenario | None = None

    def try_payloads(payloads: tuple[bytes | None, ...]) -> None:
        nonlocal best
        steps = zip(scenario.steps, payloads, strict=True)
        candidate = replace(
            scenario, steps=tuple(_with_payload(step, payload) for step, payload in steps)
        )
        if still_fails(candidate):
            best = candidate
            raise _FailureReproducedError

    quiet_settings = settings(
        max_examples=PAYLOAD_EXAMPLES_MAX,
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
        quiet_settings(hypothesis.given(strategy)(try_payloads))()
    except _FailureReproducedError:
        pass  # Hypothesis re-raises it for the smallest example
    return best


class _FailureReproducedError(Exception):
    """Signals to Hypothesis that the scenario still fails with these payloads."""


def _payload_strategy(
    source: st.SearchStrategy[bytes] | None, payload: bytes, allow_original_payload: bool
) -> st.SearchStrategy[bytes]:
    if source is None:
        return st.just(payload)
    return source | st.just(payload) if allow_original_payload else source


def _payload(step: Step) -> bytes | None:
    if isinstance(step, Ask):
        return step.command
    return step.query if isinstance(step, Read | Watch) else None


def _with_payload(step: Step, payload: bytes | None) -> Step:
    if payload is None:
        return step
    if isinstance(step, Ask):
        return replace(step, command=payload)
    return replace(step, query=payload) if isinstance(step, Read | Watch) else step
