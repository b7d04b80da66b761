"""Requests that reuse earlier results and arguments, and commands that never succeed."""

from __future__ import annotations

import warnings
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Literal, NamedTuple, NewType
from uuid import UUID

import pytest
from hypothesis import strategies as st

import paxos
from jepsen_like.harness import ClusterTest, ClusterTestWarning, PropertyViolated, properties
from jepsen_like.harness.cluster_warnings import defer_warnings
from jepsen_like.harness.options import Budget, Options
from jepsen_like.harness.runner import run_scenario
from jepsen_like.harness.scenario import Ask, BadScenario, Read, Scenario, Watch, read_scenario
from jepsen_like.harness.subject import MachineUnderTest
from jepsen_like.harness.value_reuse import ValuePool
from jepsen_like.harness.warm_up import plan_warm_up
from paxos import typed
from paxos.testing.typed_requests import decode_request, encode_request
from statemachines.typed.requests.calls import encode_result

TicketId = NewType("TicketId", UUID)


@dataclass
class Desk(typed.State):
    tickets: dict[UUID, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Open(typed.Command[Desk, UUID]):
    def apply(self, desk, at):
        desk.tickets[ticket := at.uuid()] = "open"
        return ticket


@dataclass(frozen=True)
class Close(typed.Command[Desk, int]):
    id: UUID

    def apply(self, desk, at):
        if self.id not in desk.tickets:
            raise paxos.CommandFailed("no such ticket")
        return self.close(desk)

    def close(self, desk):
        desk.tickets[self.id] = "closed"
        return 0


@dataclass(frozen=True)
class CloseCrashes(Close):
    def close(self, desk):
        return desk.tikets[self.id]


@dataclass(frozen=True)
class CloseReadsTheClock(Close):
    def close(self, desk):
        return datetime.now(UTC).year


@dataclass(frozen=True)
class StatusCrashes(typed.Query[Desk, int]):
    id: UUID

    def answer(self, desk):
        return int(desk.tickets.get(self.id, "0"))


@dataclass(frozen=True)
class Purge(typed.Command[Desk, None]):
    password: str

    def apply(self, desk, at):
        if self.password != "correct horse":
            raise paxos.CommandFailed("wrong password")


def desk():
    return typed.Machine(Desk, Open, Close, Purge)


def reads_the_clock():
    return typed.Machine(Desk, Open, CloseReadsTheClock, check_determinism=False)


def run(machine, *strategies, examples=100, replay="", elsewhere=False) -> ClusterTest:
    test = ClusterTest(machine, *strategies, elsewhere=elsewhere, nodes_max=3, faults=())
    test.options = Options(seed=1, budget=Budget(examples=examples), replay=replay)
    test.run()
    return test


@pytest.mark.slow
@pytest.mark.parametrize("request_class", [CloseCrashes, StatusCrashes])
def test_crash_for_a_returned_id_is_found_shrunk_and_replayed(request_class):
    def machine():
        return typed.Machine(Desk, Open, request_class)

    failures = []
    for _ in range(2):
        with pytest.raises(PropertyViolated) as found:
            run(machine)
        failures.append(found.value.run)
    first, second = failures
    assert (first.promise, len(first.scenario.steps)) == (properties.NO_CRASH, 2)
    assert second.scenario == first.scenario
    with pytest.raises(PropertyViolated) as replayed:
        run(machine, replay=first.scenario.token())
    assert replayed.value.run.text == first.text


@pytest.mark.slow
def test_cross_process_check_gets_returned_ids_too():
    with pytest.raises(PropertyViolated) as found:
        run(reads_the_clock, elsewhere=True)
    assert found.value.run.text.endswith("differ in the clock")


@pytest.mark.slow
def test_command_that_never_succeeds_warns_even_if_warnings_are_errors():
    with warnings.catch_warnings(record=True) as shown, defer_warnings():
        warnings.simplefilter("error")
        run(desk, examples=10)
    (warning,) = shown
    assert warning.category is ClusterTestWarning
    assert "Purge" in str(warning.message)
    assert "wrong password" in str(warning.message)
    assert "Close" not in str(warning.message)


def test_own_strategy_is_sent_unchanged_and_may_omit_commands():
    with pytest.warns(ClusterTestWarning, match="Close") as shown, defer_warnings():
        run(desk, st.sampled_from([Open(), Close(UUID(int=1))]), examples=3)
    assert "Purge" not in str(shown[0].message)


def test_warm_up_orders_commands_so_that_they_succeed_on_a_cluster():
    requests = [Close(UUID(int=1)), Purge("a"), Open(), Close(UUID(int=1)), Purge("a"), Purge("b")]
    scenario = Scenario(3, 1, tuple(Ask(1, encode_request(each)) for each in requests))
    tally = run_scenario(plan_warm_up(scenario, desk), MachineUnderTest(desk)).tally
    assert (set(tally.successes), tally.refusals) == ({"Open", "Close"}, 0)


def test_token_has_a_reuse_seed_only_if_it_is_set():
    steps = (
        Ask(1, b"a", reuse_seed=7),
        Read(1, b"b", reuse_seed=8),
        Watch(1, b"c", 9),
        Ask(1, b""),
    )
    scenario = Scenario(1, 1, steps)
    assert read_scenario(scenario.token()) == scenario
    assert scenario.document()["steps"][-1] == ["ask", 1, "", "waits"]
    with pytest.raises(BadScenario, match="reuse_seed"):
        read_scenario(Scenario(1, 1, (Ask(1, b"", reuse_seed=-1),)).token())


# --- the pool -------------------------------------------------------------------------------------


class Comment(NamedTuple):
    id: int
    at: int


@dataclass(frozen=True)
class Page:
    comments: list[Comment]
    links: tuple[dict[str, frozenset[TicketId]], ...]


@dataclass(frozen=True)
class Post(typed.Command[Desk, Page]):
    user_id: int

    def apply(self, desk, at):
        raise NotImplementedError


@dataclass(frozen=True)
class Edit(typed.Command[Desk, None]):
    user_id: int = 1
    comment_id: int | None = 1
    slugs: tuple[str, ...] = ("a",)
    tickets: dict[TicketId, bool] = field(default_factory=lambda: {UUID(int=1): True})
    reply_to: Comment = field(default_factory=lambda: Comment(1, 1))
    count: int = 1
    mode: Literal["draft", "final"] = "draft"

    def __post_init__(self):
        if self.user_id == 30:
            raise ValueError("a blocked user")

    def apply(self, desk, at):
        raise NotImplementedError


def edits(*users):
    """Return 200 edits after each user has posted. User 10 gets comment 11, and so on."""
    machine = typed.Machine(Desk, Post, Edit, check_determinism=False)
    pool = ValuePool([machine])
    for user in users:
        links = ({f"slug-{user}": frozenset({UUID(int=user)})},)
        result = encode_result(Post(user), Page([Comment(user + 1, 10**15)], links), None)
        pool.record(encode_request(Post(user)), user, result)
    template = encode_request(Edit())
    return [decode_request(machine, pool.fill(template, seed)) for seed in range(1, 201)]


def test_values_are_found_and_replaced_at_any_depth():
    found = edits(10)
    assert ("slug-10",) in [each.slugs for each in found]
    assert {UUID(int=10): True} in [each.tickets for each in found]
    assert Comment(11, 10**15) in [each.reply_to for each in found]
    assert Edit() in found


def test_values_of_one_request_are_often_used_together():
    pairs = [(each.user_id, each.comment_id) for each in edits(10, 20, 40, 50)]
    assert sum(comment == user + 1 for user, comment in pairs) > len(pairs) / 4


def test_timestamp_is_not_used_as_a_count_and_invalid_requests_are_not_sent():
    found = edits(10, 30)
    assert max(each.count for each in found) == 31
    assert 30 not in [each.user_id for each in found]


def test_removing_a_request_keeps_the_choices_that_did_not_involve_it():
    pairs = zip(edits(10, 20, 40), edits(10, 20), strict=True)
    unrelated = [(a, b) for a, b in pairs if (a.user_id, a.comment_id) in ((10, 11), (20, 21))]
    same = [(a.user_id, a.comment_id) == (b.user_id, b.comment_id) for a, b in unrelated]
    assert same
    assert all(same)
