"""Operation generators, stepped directly with a fake context and without a clock or tasks."""

from __future__ import annotations

import math
from dataclasses import dataclass
from random import Random
from typing import Any

from jepsen_like.history import Entry, EntryType
from jepsen_like.live.generator import (
    DONE,
    Completion,
    Context,
    Done,
    FinalOp,
    Generator,
    KeyRotation,
    Limit,
    Mix,
    Op,
    Pending,
    Phases,
    RandomOps,
    Stagger,
    Step,
    TimeLimit,
)
from jepsen_like.workload.catalog import WORKLOADS

REGISTER = WORKLOADS["register"]
FREE = (0, 1, 2)


def context(
    now_s: float = 0.0,
    number: int = 1,
    free: tuple[int, ...] = FREE,
    busy: int = 0,
    ended: dict[str | None, dict[int, Completion]] | None = None,
) -> Context:
    return Context(now_s, number, free, busy, {}, ended or {})


@dataclass(frozen=True)
class EndlessOperations:
    """An endless source of operations with one name, which it numbers."""

    f: str
    asked: int = 0

    def next(self, rng: Random, context: Context) -> Step:
        if not context.idle_processes:
            return Pending(), self
        op = Op(context.number, context.idle_processes[0], self.f, None, self.asked)
        return op, EndlessOperations(self.f, self.asked + 1)


@dataclass(frozen=True)
class AlwaysPending:
    """Always reports that it is pending until a fixed time."""

    until_s: float

    def next(self, rng: Random, context: Context) -> Step:
        return Pending(self.until_s), self


def ops(generator: Generator, count: int, seed: int = 1) -> tuple[list[Op], Generator]:
    """Take operations as if each completed immediately, advancing time when one is pending."""
    rng, now = Random(seed), 0.0
    taken: list[Op] = []
    for _ in range(100 * count):
        step, generator = generator.next(rng, context(now, len(taken) + 1))
        if isinstance(step, Done):
            break
        if isinstance(step, Pending):
            assert now < step.until_s < math.inf
            now = step.until_s
            continue
        taken.append(step)
        if len(taken) == count:
            break
    return taken, generator


def entry(process: int, kind: EntryType, f: str, value: Any, error: str | None = None) -> Entry:
    return Entry(process, kind, f, "k", value, 0, error)


def test_random_operations_are_deterministic_for_a_seed() -> None:
    first, _ = ops(RandomOps(REGISTER, "k"), 50, seed=7)
    assert first == ops(RandomOps(REGISTER, "k"), 50, seed=7)[0]
    assert first != ops(RandomOps(REGISTER, "k"), 50, seed=8)[0]


def test_random_operations_wait_for_a_free_process() -> None:
    draws = RandomOps(REGISTER, "k")
    assert draws.next(Random(1), context(free=())) == (Pending(), draws)


def test_limit_stops_after_its_count_and_ignores_pending_steps() -> None:
    limited: Generator = Limit(2, EndlessOperations("a"))
    step, limited = limited.next(Random(1), context(free=()))
    assert step == Pending()
    assert [op.value for op in ops(limited, 5)[0]] == [0, 1]


def test_time_limit_starts_at_its_first_call() -> None:
    limited: Generator = TimeLimit(2.0, EndlessOperations("a"))
    step, limited = limited.next(Random(1), context(now_s=10.0))
    assert isinstance(step, Op)
    assert isinstance(limited.next(Random(1), context(now_s=11.9))[0], Op)
    assert limited.next(Random(1), context(now_s=12.0))[0] == DONE


def test_time_limit_caps_a_longer_wait_at_its_deadline() -> None:
    for until in (99.0, math.inf):
        assert TimeLimit(2.0, AlwaysPending(until)).next(Random(1), context())[0] == Pending(2.0)
    assert TimeLimit(2.0, AlwaysPending(1.5)).next(Random(1), context())[0] == Pending(1.5)


def test_stagger_keeps_its_average_rate() -> None:
    rng, now, taken = Random(3), 0.0, 0
    generator: Generator = Stagger(0.01, EndlessOperations("a"))
    while now < 20.0:
        step, generator = generator.next(rng, context(now))
        if isinstance(step, Pending):
            now = step.until_s
        else:
            taken += 1
    assert 1_800 < taken < 2_200


def test_stagger_does_not_burst_after_a_stall() -> None:
    generator: Generator = Stagger(0.01, EndlessOperations("a"))
    rng, now, taken = Random(3), 100.0, 0
    while now < 100.1:
        step, generator = generator.next(rng, context(now))
        if isinstance(step, Pending):
            now = step.until_s
        else:
            taken += 1
    assert taken < 30


def test_mix_interleaves_generators_and_continues_after_one_ends() -> None:
    mixed = Mix((Limit(10, EndlessOperations("a")), Limit(200, EndlessOperations("b"))))
    taken = "".join(op.f for op in ops(mixed, 1000)[0])
    assert (taken.count("a"), taken.count("b")) == (10, 200)
    assert "a" in taken[1:40]
    assert "b" in taken[:5]


def test_mix_of_pending_generators_waits_for_the_earliest() -> None:
    mixed = Mix((AlwaysPending(5.0), AlwaysPending(3.0), Limit(0, EndlessOperations("a"))))
    assert mixed.next(Random(1), context())[0] == Pending(3.0)


def test_mix_skips_a_pending_generator() -> None:
    for seed in range(10):
        step, _ = Mix((AlwaysPending(5.0), EndlessOperations("a"))).next(Random(seed), context())
        assert isinstance(step, Op)


def test_next_phase_waits_until_no_operation_is_in_flight() -> None:
    phases: Generator = Phases((Limit(1, EndlessOperations("a")), Limit(1, EndlessOperations("b"))))
    rng = Random(1)
    first, phases = phases.next(rng, context())
    waiting, phases = phases.next(rng, context(busy=1))
    second, phases = phases.next(rng, context(busy=0))
    last, phases = phases.next(rng, context(busy=1))
    assert isinstance(first, Op)
    assert isinstance(second, Op)
    assert (first.f, waiting, second.f, last) == ("a", Pending(), "b", DONE)


def test_rotation_replaces_each_exhausted_key_with_a_new_one() -> None:
    rotation = KeyRotation(3, lambda key: Limit(20, RandomOps(REGISTER, key)))
    taken, _ = ops(rotation, 600)
    by_key: dict[str, list[int]] = {}
    for position, op in enumerate(taken):
        by_key.setdefault(str(op.key), []).append(position)
    assert max(map(len, by_key.values())) == 20
    assert [f"k{number}" for number in range(len(by_key))] == sorted(
        by_key, key=lambda key: int(key[1:])
    )
    for position in range(600):
        assert sum(each[0] <= position <= each[-1] for each in by_key.values()) <= 3


def final_steps(endings: list[Entry], workload: str = "register") -> list[Step]:
    """Generate a final operation for each given outcome, and return every step."""
    generator: Generator = FinalOp(WORKLOADS[workload], "k")
    rng, steps = Random(1), []
    ended: dict[str | None, dict[int, Completion]] = {}
    for number, ending in enumerate(endings, start=1):
        step, generator = generator.next(rng, context(number=number, ended=ended))
        steps.append((step, generator))
        assert isinstance(step, Op)
        before = {step.process: Completion(number - 1, entry(step.process, "ok", "read", 9))}
        assert generator.next(rng, context(ended={"k": before}))[0] == Pending()
        ended = {"k": {step.process: Completion(step.number, ending)}}
    return [*steps, generator.next(rng, context(number=len(endings) + 1, ended=ended))]


def test_final_read_is_retried_until_it_succeeds() -> None:
    refused = entry(0, "fail", "read", None, "no leader")
    steps = final_steps([refused, refused, entry(0, "ok", "read", 3)])
    assert [type(step) for step, _ in steps] == [Op, Op, Op, Done]


def test_final_dequeues_continue_until_the_queue_is_empty() -> None:
    taken = [entry(0, "ok", "dequeue", value) for value in (4, 5, None)]
    assert [type(step) for step, _ in final_steps(taken, "queue")] == [Op, Op, Op, Done]


def test_final_acquire_is_not_retried_once_the_mutex_reports_it_is_held() -> None:
    lost = entry(0, "fail", "acquire", None, "no leader")
    held = entry(0, "fail", "acquire", None, "answered: the mutex is held")
    assert [type(step) for step, _ in final_steps([lost, held], "mutex")] == [Op, Op, Done]


def test_final_read_without_a_free_process_waits_for_one() -> None:
    step, _ = FinalOp(REGISTER, "k").next(Random(1), context(free=()))
    assert step == Pending()
