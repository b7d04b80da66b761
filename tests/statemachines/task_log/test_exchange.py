"""Feature level 9: exchanges, waiting claims, lost and declined claims, and idle workers."""

from __future__ import annotations

import sys
from random import Random
from typing import Any

import pytest

from paxos.core.config import FEATURE_TASK_ISOLATION
from paxos.core.state_machine import CommandFailed
from statemachines.task_log import format as fmt
from statemachines.task_log import requests, responses
from statemachines.task_log.claims import CLAIM_WAIT_US
from statemachines.task_log.format import MICRO, TaskLogLimits, Wanted
from statemachines.task_log.responses import Claim
from statemachines.task_log.scheduler import COLLECTION_US
from tests.statemachines.task_log.driver import Driver, indexes, node_spec
from tests.statemachines.task_log.random_commands import IDS, NODES, RandomCommands


class Worker:
    """A registration that sends exchanges."""

    def __init__(self, log: Driver, name: str, slots: int = 1, kind: str = "work") -> None:
        self.log, self.name, self.seen = log, name, 0
        spec = node_spec(name, capacity=slots * MICRO, lease=10 * MICRO)
        response = log.apply(requests.declare_command(spec, 0, [kind], slots))
        self.registration = responses.decode_register(response).registration
        self.claims: dict[str, Claim] = {}

    def exchange(self, *reports: Any, **wanted: Any) -> list[str]:
        command = requests.exchange_command(
            self.name, self.registration, self.seen, reports, Wanted(**wanted)
        )
        claims, self.accepted = responses.decode_exchange(self.log.apply(command))
        self.claims |= {claim.task.id: claim for claim in claims}
        self.seen = max([self.seen, *(claim.token for claim in claims)])
        return [claim.task.id for claim in claims]

    def report(self, kind: int, task_id: str, *fields: Any) -> tuple[Any, ...]:
        return kind, task_id, self.claims[task_id].token, *fields

    @property
    def query(self) -> bytes:
        return requests.next_claims_query(self.name, self.registration, self.seen)

    def watch(self) -> list[str] | None:
        response = self.log.log.watch(self.query)
        return response and [each.task.id for each in responses.decode_next_claims(response)]


@pytest.fixture
def log() -> Driver:
    return Driver(lead=0, feature=FEATURE_TASK_ISOLATION)


def submit(log: Driver, names: str, **fields: Any) -> None:
    log.submit(*(requests.task_spec(name, "work", **fields) for name in names))


def test_exchange_completes_one_task_and_claims_the_next(log: Driver) -> None:
    submit(log, "ab")
    worker = Worker(log, "w")
    assert worker.exchange(free=1) == ["a"]
    stale = (fmt.COMPLETE, "b", 1, b"")
    assert worker.exchange(worker.report(fmt.COMPLETE, "a", b"r"), stale, free=1) == ["b"]
    assert (worker.accepted, log.get("a").result) == ((True, False), b"r")


def test_exchange_after_a_lost_response_returns_the_same_claim(log: Driver) -> None:
    submit(log, "ab", attempts=1)
    worker = Worker(log, "w", slots=2)
    worker.exchange(free=1)
    token, worker.seen = worker.seen, 0
    assert worker.exchange(free=1) == ["a"]
    assert (worker.seen, log.state("b")) == (token, "ready")


def test_waiting_claim_gets_the_most_urgent_task_in_the_step_that_submits_it(log: Driver) -> None:
    worker = Worker(log, "w")
    assert (worker.exchange(free=1), worker.watch()) == ([], None)
    log.submit(requests.task_spec("a", "work"), requests.task_spec("b", "work", priority=1))
    assert (worker.watch(), log.state("a")) == (["b"], "ready")


def test_worker_that_has_been_silent_gets_only_a_reservation(log: Driver) -> None:
    worker = Worker(log, "w")
    worker.exchange(free=1)
    log.time += CLAIM_WAIT_US
    submit(log, "a")
    assert (log.state("a"), worker.watch()) == ("ready", [])


def test_prefetch_takes_only_tasks_that_fit_a_slot_and_releases_them_free(log: Driver) -> None:
    submit(log, "abcd", attempts=1)
    log.task("large", demand=2 * MICRO)
    worker = Worker(log, "w", slots=2)
    assert worker.exchange(free=2, prefetch=8) == list("abcd")
    worker.exchange(worker.report(fmt.RELEASE, "d", ""))
    assert (log.state("d"), log.get("d").attempt) == ("ready", 0)


@pytest.mark.parametrize("comes_back", [True, False])
def test_worker_with_short_tasks_briefly_collects_new_ones(log: Driver, comes_back: bool) -> None:
    first, second = Worker(log, "v"), Worker(log, "w")
    submit(log, "a")
    assert (first.exchange(free=1, prefetch=2), second.exchange(free=1)) == (["a"], [])
    submit(log, "bc")
    assert second.watch() is None
    if comes_back:
        assert first.exchange(first.report(fmt.COMPLETE, "a", b""), free=1, prefetch=2) == [
            "b",
            "c",
        ]
    else:
        log.idle(COLLECTION_US)
        assert (second.watch(), log.get("c").node) == (["b"], "")


def test_lent_slot_gets_the_task_that_blocks_the_awaited_one(log: Driver) -> None:
    submit(log, "abc")
    log.task("d", depends_on=["c"])
    worker = Worker(log, "w")
    assert worker.exchange(free=1) == ["a"]
    assert worker.exchange(lent=1, awaited=("missing", "d")) == ["c"]


def test_task_that_kills_workers_ends_dead_and_its_neighbors_do_not(log: Driver) -> None:
    submit(log, "xabc", attempts=1)
    rounds = []
    while log.state("x") != "dead":
        rounds.append("".join(Worker(log, "w", slots=8).exchange(free=8)))
        log.wait(10 * MICRO)
    assert rounds == ["xabc", "xabc", "x", "x", "x"]
    assert "lost 5 times" in log.get("x").reason
    worker = Worker(log, "w", slots=8)
    assert worker.exchange(free=8) == ["a"]
    worker.exchange(worker.report(fmt.FAIL, "a", "no", True))
    assert log.get("a").reason == "all 1 attempts are used up: no"


@pytest.mark.parametrize("is_old_worker", [False, True])
def test_declined_task_waits_for_another_worker_and_blocks_no_other(
    log: Driver, is_old_worker: bool
) -> None:
    submit(log, "ab", attempts=1)
    worker, reason = Worker(log, "w"), fmt.mismatch_prefix("w", "work")
    worker.exchange(free=1)
    fields = (fmt.FAIL, "a", reason, True) if is_old_worker else (fmt.DECLINE, "a", reason)
    assert worker.exchange(worker.report(*fields), free=1) == ["b"]
    assert worker.exchange(worker.report(fmt.COMPLETE, "b", b""), free=1) == []
    assert (worker.watch(), log.explain("a").refused) == (
        None,
        (("w", "its code cannot run this task"),),
    )
    assert Worker(log, "w").exchange(free=1) == ["a"]


def test_details_are_refused_below_level_9_and_hidden_from_old_requests(log: Driver) -> None:
    spec = requests.task_spec("a", "work")._replace(details=b"{}", keeps_id=True)
    with pytest.raises(CommandFailed, match=fmt.UNKNOWN_COMMAND_ERROR):
        Driver(feature=8).submit(spec)
    log.submit(spec)
    basic = requests.task_spec("a", "work")
    log.submit(basic)
    assert log.get("a").spec == log.claim("n", log.node("n"))[0].task == basic
    assert (
        responses.decode_get(log.log.query(requests.get_query("a", detailed=True))).task.spec
        == spec
    )


def calls_per_submission(workers: int, kind: str) -> int:
    """Count the calls of a submission and of the polls that follow it, as a replica makes them."""
    log = Driver(lead=0, feature=FEATURE_TASK_ISOLATION)
    fleet = [Worker(log, "a"), *(Worker(log, f"w{n:03}", kind=kind) for n in range(workers - 1))]
    log.log.stirred_queries()
    assert not any(each.watch() for each in fleet)
    command, count = requests.submit_command([requests.task_spec("t", "work")]), 0

    def profile(_frame: object, event: str, _argument: object) -> None:
        nonlocal count
        count += event in ("call", "c_call")

    sys.setprofile(profile)
    try:
        log.apply(command)
        woken = [log.log.watch(query) for query in log.log.stirred_queries()]
    finally:
        sys.setprofile(None)
    assert len(woken) == 1
    return count


@pytest.mark.parametrize("kind", ["work", "other"])
def test_submission_costs_little_more_with_256_idle_workers(kind: str) -> None:
    assert calls_per_submission(256, kind) <= 1.25 * calls_per_submission(1, kind)


class RandomExchanges(RandomCommands):
    """Adds the commands of feature level 9."""

    def __init__(self, rng: Random, driver: Driver) -> None:
        super().__init__(rng, driver)
        self._makers += ((40, self._exchange), (8, self._declare), (8, self._submit_detailed))

    def _declare(self) -> bytes:
        kinds = self._rng.choice((None, ["x"], ["x", "y"]))
        return requests.declare_command(self._node(self._rng.choice(NODES)), 0, kinds, 2)

    def _submit_detailed(self) -> bytes:
        spec = requests.task_spec(self._rng.choice(IDS), "x")
        return requests.submit_command([spec._replace(details=b"{}", keeps_id=True)])

    def _exchange(self) -> bytes:
        rng = self._rng
        ends = (
            (fmt.COMPLETE, b"", b"d"),
            (fmt.RELEASE, ""),
            (fmt.DECLINE, "no"),
            (fmt.FAIL, "", True),
        )
        reports = [
            (kind, *self._claimed(), *rest) for kind, *rest in rng.sample(ends, rng.randrange(3))
        ]
        wanted = Wanted(rng.randrange(4), rng.randrange(3), rng.randrange(2), (rng.choice(IDS),))
        return requests.exchange_command(
            *self._registration(), rng.choice((0, 10**9)), reports, wanted
        )


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in range(1, 3))]
)
def test_restored_log_agrees_and_no_watch_with_an_event_is_left_asleep(seed: int) -> None:
    limits = TaskLogLimits(keep_changes=4000, keep_finished=3, steps_max=6, evaluations_max=9)
    log = Driver(limits, 0, FEATURE_TASK_ISOLATION)
    commands, asleep = RandomExchanges(Random(seed), log), set[bytes]()
    for _ in range(200):
        command, twin = commands.next(), log.restored()
        twin.time, twin.lead = log.time, log.lead
        assert indexes(twin.log) == indexes(log.log)
        try:
            response = log.apply(command)
        except CommandFailed:
            assert list(twin.log.snapshot()) == list(log.log.snapshot())
            continue
        assert twin.apply(command) == response
        assert list(twin.log.snapshot()) == list(log.log.snapshot())
        stirred = log.log.stirred_queries()
        asleep -= asleep if stirred is None else set(stirred)
        assert not any(map(twin.log.watch, asleep))
        for name, node in log.nodes().items():
            query = requests.next_claims_query(name, node.registration, 10**9)
            if log.log.watch(query) is None:
                asleep.add(query)
