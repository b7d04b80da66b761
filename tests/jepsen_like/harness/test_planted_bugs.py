"""Every planted bug is found with a short, replayable report, and correct machines pass."""

from __future__ import annotations

import re

import pytest
from hypothesis import strategies as st

from jepsen_like.harness import (
    ClusterTest,
    PropertyViolated,
    cluster_test,
    failure_text,
    properties,
)
from jepsen_like.harness.machine_calls import Factory
from jepsen_like.harness.options import Budget, Options
from jepsen_like.workload.registers import Registers, operation
from statemachines.edge_config import client
from statemachines.edge_config.machine import EdgeConfig
from tests.jepsen_like.harness import planted

REPORT_STEPS_MAX = 11
PLANTED_BUGS = (
    (planted.LosesAnUpdateOnSnapshot, properties.SNAPSHOT_COMPLETE),
    (planted.RestoresOnTop, properties.RESTORE_REPLACES_STATE),
    (planted.CountsItsCalls, properties.SNAPSHOT_COMPLETE),
    (planted.CannotRestore, properties.SNAPSHOT_SUCCEEDS),
    (planted.HalfApplies, properties.FAILURE_PRESERVES_STATE),
    (planted.QueryCounts, properties.QUERY_IS_READ_ONLY),
    (planted.WatchCounts, properties.WATCH_IS_READ_ONLY),
    (planted.AnswersText, properties.RESULTS_ARE_BYTES),
    (planted.DrawsLots, properties.DETERMINISTIC),
    (planted.SharesItsState, properties.NO_SHARED_STATE),
    (planted.SnapshotsLate, properties.SNAPSHOT_ISOLATED),
    (planted.CopiesReferencesToWhatChanges, properties.SNAPSHOT_ISOLATED),
    (planted.EncodesTheLiveState, properties.SNAPSHOT_ISOLATED),
    (planted.EmptiesItsChunks, properties.ARGUMENTS_NOT_MUTATED),
    (planted.Names, properties.SAME_ACROSS_PROCESSES),
    (planted.AsksTheClock, properties.SAME_ACROSS_PROCESSES),
    (planted.AsksTheDate, properties.SAME_ACROSS_PROCESSES),
    (planted.AsksTheTimeZone, properties.SAME_ACROSS_PROCESSES),
)


def make_cluster_test(machine: Factory) -> ClusterTest:
    watched = isinstance(machine(), planted.Watched)
    names = [b"ada", b"bob", b"cy", b"dan", b"eve", b"fay"]
    commands = names if machine is planted.Names else [b"add", b"fail"]
    return ClusterTest(
        machine,
        commands=st.sampled_from(commands),
        queries=st.just(b"total"),
        watches=st.sampled_from([b"1", b"3"]) if watched else None,
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "promise"), PLANTED_BUGS, ids=lambda each: getattr(each, "__name__", "")
)
def test_injected_bug_is_found_with_a_short_replayable_report(
    machine: Factory, promise: str
) -> None:
    test = make_cluster_test(machine)
    test.options = Options(seed=1, budget=Budget(examples=500))  # it stops at the first failure
    with pytest.raises(PropertyViolated) as found:
        test.run()

    assert found.value.run.promise == promise
    assert len(failure_text.format_steps(found.value.run).splitlines()) <= REPORT_STEPS_MAX
    text = str(found.value)
    assert text.splitlines()[0] == f"{machine.__name__} violates a property: {promise}"
    token = re.search(r"--paxos-replay (\S+)", text)
    assert token is not None

    again = make_cluster_test(machine)
    again.options = Options(replay=token[1])
    with pytest.raises(PropertyViolated) as replayed:
        again.run()
    assert replayed.value.run.promise == promise
    told = [line for line in text.splitlines() if not line.startswith("(found in")]
    if machine not in (planted.DrawsLots, planted.SharesItsState):  # these differ every time
        assert str(replayed.value).splitlines() == told[:-1]


@pytest.mark.slow
def test_update_lost_by_a_snapshot_is_reported_in_three_steps() -> None:
    test = make_cluster_test(planted.LosesAnUpdateOnSnapshot)
    test.options = Options(seed=1)
    with pytest.raises(PropertyViolated) as found:
        test.run()
    assert failure_text.format_steps(found.value.run).splitlines() == [
        "   1. c1 submits b'add': b'1', in slot 2",
        "   2. n1's state machine is replaced by a fresh one, restored from its snapshot: b'0'",
        "   3. c1 queries b'total'   <-- violated here",
    ]


# The nightly Hypothesis profile gives it thousands of examples. CI runs 20, in test_invariant.py.
test_counter_passes_under_random_faults = pytest.mark.nightly(
    cluster_test(
        planted.Counter, commands=st.sampled_from([b"add", b"fail"]), queries=st.just(b"total")
    )
)

test_multi_chunk_counter_passes_under_random_faults = pytest.mark.slow(
    cluster_test(
        planted.Turns,
        commands=st.sampled_from([b"add", b"fail"]),
        queries=st.just(b"total"),
        examples=30,
    )
)


def slow_and_crashes_on_purpose(test):
    ignore = pytest.mark.filterwarnings("ignore::jepsen_like.harness.StateMachineCrashWarning")
    return pytest.mark.slow(ignore(test))


test_watched_counter_passes_under_random_faults = slow_and_crashes_on_purpose(
    cluster_test(
        planted.Watched,
        commands=st.just(b"add"),
        queries=st.just(b"total"),
        watches=st.sampled_from([b"1", b"3", b"1000", b"no number"]),
        examples=30,
    )
)

KEYS = st.sampled_from([b"a", b"b"])
WORDS = st.sampled_from([b"x", b"y"])

test_registers_pass_under_random_faults = slow_and_crashes_on_purpose(
    cluster_test(
        Registers,
        commands=st.builds(operation, st.sampled_from([b"p", b"a", b"i", b"x"]), KEYS, WORDS)
        | st.builds(operation, st.just(b"c"), KEYS, WORDS, WORDS),
        queries=st.builds(operation, st.sampled_from([b"p", b"a", b"i"]), KEYS),
        watches=st.builds(operation, st.just(b"a"), KEYS, st.just(b"0")),
        examples=30,
    )
)

NAMES = st.sampled_from(["site/a", "site/b"])

test_edge_config_passes_under_random_faults = pytest.mark.slow(
    cluster_test(
        EdgeConfig,
        commands=st.one_of(
            st.builds(client.put_command, NAMES, st.binary(max_size=3)),
            st.builds(client.delete_command, NAMES),
            st.builds(
                client.compare_and_set_command,
                NAMES,
                st.none() | st.integers(0, 3) | st.binary(max_size=1),
                st.binary(max_size=3),
            ),
            st.builds(client.compact_command, st.integers(0, 20)),
        ),
        queries=st.builds(client.get_query, NAMES) | st.just(client.stats_query()),
        watches=st.builds(client.watch_query, st.just("site/"), st.integers(0, 10)),
        examples=40,
    )
)
