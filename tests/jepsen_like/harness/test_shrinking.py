"""Shrinking preserves the original bug, even if a smaller scenario triggers another one."""

from __future__ import annotations

import time

from hypothesis import strategies as st

from jepsen_like.harness import properties
from jepsen_like.harness.machine_calls import restore_machine
from jepsen_like.harness.properties import PropertyViolation
from jepsen_like.harness.run import Run
from jepsen_like.harness.scenario import Ask, Scenario
from jepsen_like.harness.search import Stage, _Search
from tests.jepsen_like.harness import planted


class ForgetsTwoThings(planted.Counter):
    """Its restore has two bugs: one of small counts, one of large ones."""

    def restore(self, chunks):
        total = int(b"".join(chunks))
        if total > 2:
            raise KeyError("a large count")
        self._few(total)

    def _few(self, total):
        raise ValueError(total)


def restored_after(scenario: Scenario) -> Run:
    """Run a scenario's commands on a machine, and restore another from its snapshot."""
    run = Run(scenario)
    try:
        restore_machine(ForgetsTwoThings, [b"%d" % len(scenario.steps)])
    except PropertyViolation as broken:
        run.promise, run.text, run.way = broken.property_name, broken.text, broken.failure_mode
    return run


def test_shrinking_ignores_a_different_bug_that_violates_the_same_property() -> None:
    stage = Stage(lambda scenario: scenario, restored_after)
    first = restored_after(Scenario(1, 1, (Ask(1, b"add"),) * 8))
    assert first.promise == properties.SNAPSHOT_SUCCEEDS
    search = _Search([stage, stage], lambda _: (), None)
    search.best, search.stage, search.failure_found_at = first, stage, time.monotonic()
    search.shrink({Ask: st.just(b"add")})
    assert search.best is not None
    assert len(search.best.scenario.steps) == 3
    assert "a large count" in search.best.text
