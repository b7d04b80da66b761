"""The harness detects nondeterminism and shared state before it starts a cluster."""

from __future__ import annotations

import random
import re
import time
from collections.abc import Iterable

import pytest
from hypothesis import strategies as st

from jepsen_like.harness import ClusterTest, PropertyViolated, properties
from jepsen_like.harness.determinism import DeterminismCheck
from jepsen_like.harness.options import Budget, Options
from jepsen_like.harness.scenario import Ask, Read, Scenario
from paxos.core.state_machine import Stamp
from tests.jepsen_like.harness import planted

NOTES: list[bytes] = []
THREE = Scenario(3, 1, (Ask(1, b"add"), Read(1, b"total"), Ask(1, b"add"), Ask(1, b"fail")))


class Kept(planted.Counter):
    """Keeps commands in ``notes``, wherever that is."""

    notes: list[bytes]

    def apply(self, command: bytes, at: Stamp) -> bytes:
        self.notes.append(command)
        return b"ok"

    def snapshot(self) -> Iterable[bytes]:
        return [b" ".join(self.notes)]


class OfTheClass(Kept):
    notes = []  # noqa: RUF012 - that all its machines share it is the bug, here and below


class OfTheDefault(Kept):
    def __init__(self, notes: list[bytes] = []) -> None:  # noqa: B006
        self.notes = notes


class OfTheModule(Kept):
    def __init__(self) -> None:
        self.notes = NOTES


class CountsOnItsClass(planted.Counter):
    count = 0

    def apply(self, command: bytes, at: Stamp) -> bytes:
        type(self).count += 1
        return b"%d" % self.count


class Store:
    taken: set[int] = set()  # noqa: RUF012


class OfTheStoreItUses(planted.Counter):
    def __init__(self) -> None:
        super().__init__()
        self.store = Store()

    def apply(self, command: bytes, at: Stamp) -> bytes:
        self.store.taken.add(len(self.store.taken))
        return b"%d" % len(self.store.taken)


class SharesReadOnlyTable(planted.Counter):
    table = {b"add": 1, b"fail": 0}  # noqa: RUF012

    def apply(self, command: bytes, at: Stamp) -> bytes:
        self.total += self.table[command]
        return b"ok"


class SometimesRandom(planted.Counter):
    def apply(self, command: bytes, at: Stamp) -> bytes:
        self.total += 2 if random.random() < 0.1 else 1
        return b"ok"


class KeepsTheTime(planted.Counter):
    def apply(self, command: bytes, at: Stamp) -> bytes:
        self.total = time.perf_counter_ns()
        return b"ok"


class SaltsItsSnapshot(planted.Counter):
    def snapshot(self) -> Iterable[bytes]:
        return [b"%d %d" % (self.total, random.randrange(10**9))]


@pytest.mark.parametrize(
    ("machine", "named"),
    [
        (OfTheClass, "the attribute 'notes' of the class OfTheClass"),
        (OfTheDefault, "the default of 'notes' in OfTheDefault.__init__()"),
        (OfTheModule, "the global variable 'NOTES' of "),
        (CountsOnItsClass, "the attribute 'count' of the class CountsOnItsClass"),
        (OfTheStoreItUses, "the attribute 'taken' of the class Store"),
        (planted.SharesItsState, "the attribute 'totals' of the class SharesItsState"),
    ],
)
def test_failure_identifies_state_shared_between_instances(
    machine: type[planted.Counter], named: str
) -> None:
    run = DeterminismCheck(machine).run(THREE)
    assert run.promise == properties.NO_SHARED_STATE
    assert named in run.text
    assert run.scenario.steps == (Ask(1, b"add"),)


def test_failure_identifies_a_list_shared_through_a_factory() -> None:
    notes: list[bytes] = []
    run = DeterminismCheck(lambda: OfTheDefault(notes)).run(THREE)
    assert "b'add' changed a machine that did not run it" in run.text
    assert "They share the list in their attribute 'notes'" in run.text


@pytest.mark.parametrize(
    ("machine", "said"),
    [
        (
            planted.DrawsLots,
            r"apply is not deterministic: .*b'add' returned b'1 \d+' and then b'1 \d+'",
        ),
        (SometimesRandom, "apply is not deterministic: .* led to different snapshots, b'"),
        (KeepsTheTime, "apply is not deterministic: .*b'add' led to different snapshots, b'"),
        (SaltsItsSnapshot, "snapshot is not deterministic: for the same state it returned b'"),
    ],
)
def test_nondeterminism_is_reported_with_both_outcomes(
    machine: type[planted.Counter], said: str
) -> None:
    run = DeterminismCheck(machine).run(THREE)
    assert run.promise == properties.DETERMINISTIC
    assert re.match(said, run.text)
    assert run.lines[-1].wrong


@pytest.mark.parametrize("machine", [planted.DrawsLots, SometimesRandom])
def test_failure_caused_by_randomness_replays_identically(
    machine: type[planted.Counter],
) -> None:
    test = ClusterTest(machine, st.just(b"add"), st.just(b"total"), elsewhere=False)
    test.options = Options(seed=5, budget=Budget(examples=20))
    with pytest.raises(PropertyViolated) as found:
        test.run()
    test.options = Options(replay=found.value.run.scenario.token())
    for _ in range(3):
        random.seed()
        with pytest.raises(PropertyViolated) as replayed:
            test.run()
        assert replayed.value.run.text == found.value.run.text


@pytest.mark.parametrize("machine", [planted.Counter, SharesReadOnlyTable])
def test_correct_state_machine_passes_and_the_global_random_state_is_preserved(
    machine: type[planted.Counter],
) -> None:
    random.seed(3)
    run = DeterminismCheck(machine).run(THREE)
    assert (run.promise, len(run.lines)) == ("", 4)
    drawn = random.random()
    random.seed(3)
    assert drawn == random.random()
