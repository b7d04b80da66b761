"""Upgrade tests: safe edits of a state machine pass, and unsafe ones are reported."""

from __future__ import annotations

import pytest
from hypothesis import strategies as st

from jepsen_like.harness import ClusterTest, InsufficientCoverage, PropertyViolated, properties
from jepsen_like.harness.failure_text import format_steps
from jepsen_like.harness.invariant import Invariant
from jepsen_like.harness.options import Budget, Options
from jepsen_like.harness.run import Run
from jepsen_like.harness.runner import run_scenario
from jepsen_like.harness.scenario import Ask, Kill, PowerCut, Read, Scenario, Snapshot, Upgrade
from jepsen_like.harness.subject import MachineUnderTest
from paxos.core.serving.version_activation import VersionActivator
from paxos.testing.display import make_formatter
from paxos.testing.state_machine_suite import Exercise, check_state_machine
from paxos.testing.typed_requests import encode_request
from tests.jepsen_like.harness import releases
from tests.jepsen_like.harness.releases import Clear, Count, Items, Meter, Restock, first


def rollout(commands: list[object], queries: list[object]) -> Scenario:
    """Send all requests before, during and after an upgrade of three nodes."""
    load = [
        *(Ask(1, encode_request(command)) for command in commands),
        *(Read(2, encode_request(query), "local") for query in queries),
    ]
    during = [Upgrade(2), *load, Snapshot(2), Upgrade(1), Kill(3), *load, Upgrade(3)]
    return Scenario(3, 2, (*load, *during, *load, Snapshot(1), PowerCut(), *load))


TYPED = rollout(
    [Restock("b", 4), Restock("b", 0), Clear("b"), Restock("b", 3)], [Count("b"), Items()]
)
PLAIN = rollout([b"add", b"reset", b"add"], [b""])


def upgrade(old, new, scenario: Scenario, invariant=None) -> Run:
    subject = MachineUnderTest(new, invariant and Invariant(invariant), True, old)
    with properties.use_formatters(None, make_formatter(new, old)):
        return run_scenario(scenario, subject)


@pytest.mark.parametrize(
    ("old", "new", "scenario", "invariant", "version"),
    [
        (first, releases.reworded_and_extended, TYPED, None, 1),
        (first, releases.changed_logic_in_a_version, TYPED, None, 2),
        (first, releases.migrated, TYPED, releases.total_is_the_sum, 2),
        (Meter, releases.RewordedMeter, PLAIN, None, 1),
        (Meter, releases.Tenths, PLAIN, lambda meter: meter.total % 10 == 0, 2),
        (releases.Tenths, releases.Hundredths, PLAIN, lambda meter: meter.total % 100 == 0, 3),
    ],
)
def test_safe_upgrade_passes_and_ends_at_the_new_version(old, new, scenario, invariant, version):
    run = upgrade(old, new, scenario, invariant)
    assert (run.promise, run.text) == ("", "")
    assert run.log[-1].entry.at.version == version
    assert run.tally.before_upgrade
    assert run.tally.after_upgrade


def test_each_release_returns_its_own_error_text() -> None:
    run = upgrade(Meter, releases.RewordedMeter, PLAIN)
    errors = [line.results[0] for line in run.lines if "submits b'reset'" in line.text]
    assert "no such comand" in errors[0]
    assert "no such command" in errors[-1]


def test_added_command_is_refused_until_every_node_supports_it() -> None:
    run = upgrade(first, releases.reworded_and_extended, TYPED)
    clears = [line.results[0] for line in run.lines if "submits Clear" in line.text]
    assert [result.startswith("an error") for result in clears] == [True, True, True, False, False]


AGREE, COMPATIBLE = properties.RELEASES_AGREE, properties.CODE_IS_COMPATIBLE
SAME_STATE = properties.SAME_STATE


@pytest.mark.parametrize(
    ("old", "new", "scenario", "promise", "text"),
    [
        (first, releases.changed_logic, TYPED, AGREE, "count=3) with 7, but the new code with 5"),
        (first, releases.renamed, TYPED, COMPATIBLE, "Restock"),
        (first, releases.state_changed_without_a_version, TYPED, COMPATIBLE, "total"),
        (
            first,
            releases.migration_crashes,
            TYPED,
            properties.MIGRATION_SUCCEEDS,
            "raised KeyError",
        ),
        (first, releases.migration_counts_calls, TYPED, SAME_STATE, "has the snapshot total="),
        (Meter, releases.UndeclaredTenths, PLAIN, AGREE, "with b'1', but the new code with b'10'"),
        (Meter, releases.UnstableTenths, PLAIN, SAME_STATE, "after the migration to version 2"),
        (Meter, releases.CrashingTenths, PLAIN, properties.MIGRATION_SUCCEEDS, "raised IndexError"),
        (Meter, releases.Hundredths, PLAIN, COMPATIBLE, "supports only version 2 and later"),
        (releases.Tenths, Meter, PLAIN, COMPATIBLE, "cannot be rolled back"),
    ],
)
def test_unsafe_upgrade_is_reported(old, new, scenario, promise, text) -> None:
    run = upgrade(old, new, scenario)
    assert properties.are_related_properties(run.promise, promise)
    assert text in run.text
    assert bool(run.traceback) == (promise == properties.MIGRATION_SUCCEEDS)


def test_invariant_is_checked_right_after_the_migration_that_ends_a_run() -> None:
    scenario = Scenario(2, 1, (Ask(1, encode_request(Restock("a"))), Upgrade(2)))
    run = upgrade(first, releases.migration_forgets, scenario, releases.total_is_the_sum)
    assert run.text.startswith("after the migration to version 2")
    assert "Totals(counts={'a': 1}, total=0)" in run.text
    assert "n1 restarts with the new code" in format_steps(run)


def test_version_that_never_takes_effect_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(VersionActivator, "plan", lambda *_: None)
    run = upgrade(Meter, releases.Tenths, Scenario(1, 1, (Upgrade(1),)))
    assert run.promise == properties.UPGRADE_COMPLETES
    assert run.text.endswith("n1 runs version 1 instead of 2")


def test_scenario_without_an_upgrade_starts_at_the_newest_version() -> None:
    run = upgrade(Meter, releases.Tenths, Scenario(3, 1, (Ask(1, b"add"), Snapshot(1))))
    assert (run.promise, run.log[-1].answer.data) == ("", b"10")


# --- generated scenarios --------------------------------------------------------------------------

COMMANDS = st.sampled_from([b"add", b"reset", b"other"])


def search(machine, *strategies, examples=10, elsewhere=False, **options) -> ClusterTest:
    test = ClusterTest(machine, *strategies, nodes_max=3, elsewhere=elsewhere, **options)
    test.options = Options(seed=1, budget=Budget(examples=examples))
    test.run()
    return test


@pytest.mark.slow
@pytest.mark.parametrize(
    ("new", "strategies", "options"),
    [
        (
            releases.migrated,
            (),
            {"upgrade_from": first, "invariant": releases.total_is_the_sum, "elsewhere": True},
        ),
        (releases.reworded_and_extended, (), {"upgrade_from": first}),
        (releases.Tenths, (COMMANDS, st.just(b"")), {"upgrade_from": Meter, "elsewhere": True}),
    ],
    ids=["migrated", "extended", "untyped"],
)
def test_safe_upgrade_passes_under_random_faults(new, strategies, options) -> None:
    search(new, *strategies, **options)


@pytest.mark.slow
def test_command_rename_is_detected_even_if_the_strategy_has_only_the_new_name() -> None:
    with pytest.raises(PropertyViolated) as found:
        search(
            releases.renamed,
            st.just(releases.AddStock("a")),
            upgrade_from=first,
            faults=(),
            examples=500,
        )
    assert found.value.run.promise == COMPATIBLE
    assert [type(step) for step in found.value.run.scenario.steps] == [Ask, Upgrade]


@pytest.mark.slow
def test_cross_process_check_detects_a_hash_seed_dependent_migration() -> None:
    commands = st.sampled_from([Restock(name) for name in ("ann", "bob", "cy", "dan")])
    with pytest.raises(PropertyViolated, match="PYTHONHASHSEED") as found:
        search(
            releases.migration_iterates_a_set,
            commands,
            upgrade_from=first,
            elsewhere=True,
            examples=500,
        )
    assert found.value.run.text.startswith("the snapshot after the migration is list(counts)=")


@pytest.mark.slow
def test_upgrade_without_load_on_the_old_code_has_insufficient_coverage() -> None:
    with pytest.raises(InsufficientCoverage, match="no command succeeded on the old code"):
        search(releases.Tenths, st.just(b"reset"), upgrade_from=Meter, examples=4, faults=())


class NeedsItsMigration(releases.Tenths):
    """Only works at version 2, as a new cluster runs it."""

    def migrate(self, at) -> None:
        self.steps = {2: 10}

    def step(self, at) -> int:
        return self.steps[at.version]

    def restore(self, chunks) -> None:
        super().restore(chunks)
        self.steps = {2: 10}


@pytest.mark.slow
def test_non_upgrade_checks_run_the_newest_state_machine_version() -> None:
    test = search(NeedsItsMigration, COMMANDS, examples=6, faults=(), fail_on_exception=True)
    assert 0 < test.tally.refusals < test.tally.commands
    name = "tests.jepsen_like.harness.releases:Hundredths"
    check_state_machine(name, Exercise([b"add", b"reset", b"add"], malformed=()))
