"""The function calls per write. Unlike times, these counts are the same on every machine.

If a count grows, find the cause with `python -m benchmarks.growth` or a profile of
`benchmarks.support.hot_path`. Raise a figure only for a change that is worth its cost, and lower it
when a write becomes cheaper.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random

import pytest

from benchmarks.support import hot_path
from benchmarks.support.call_counter import CallCounter
from benchmarks.support.hot_path import CONFIG, MINIMAL, LeaderDriver, Load
from paxos import codec
from paxos.core.client.events import Answered, Connected, Ended, Transmit
from paxos.core.client.protocol import Client
from paxos.core.messages import (
    OpenSession,
    Result,
    Results,
    SessionOpened,
    Status,
    Submit,
)

# Python and C function calls for one slot, which holds one submission of N commands. Leader: two
# event loop iterations, one for the client's frame and the local write, and one from the votes of
# two peers to the reply frame. Follower: one iteration, from the Accept frame to the vote frame,
# which also applies the previous slot. Client: from the commands to the frame, and from the reply
# frame to the outcomes. Socket I/O and polling are excluded. Counted on Python 3.14.
CALL_BUDGETS = {
    # path, machine: {commands: (Python calls, C calls)}
    ("leader", MINIMAL): {1: (278, 227), 8: (294, 254), 40: (329, 323)},
    ("leader", CONFIG): {1: (277, 225), 8: (287, 307), 40: (289, 599)},
    ("follower", MINIMAL): {1: (125, 99), 8: (132, 114), 40: (164, 178)},
    ("follower", CONFIG): {1: (132, 114), 8: (133, 187), 40: (133, 475)},
    ("client", "any"): {1: (38, 46), 8: (45, 60), 40: (77, 125)},
}
BUDGET_TOLERANCE = 1.03
GROWTH = 1.1

SLOTS = 20
KEYS = 10
WARM_UP = 10

Calls = tuple[float, float]
"""Python calls and C calls per slot."""


def count_calls(run: Callable[[], object], slots: int = SLOTS) -> Calls:
    with CallCounter(hot_path.__file__, __file__) as counter:
        run()
    return counter.python / slots, counter.c / slots


def leader_calls(machine: str, commands: int) -> Calls:
    leading = LeaderDriver(Load(machine, KEYS, 1, 1, commands))
    leading.run(leading.prepare(WARM_UP))
    return count_calls(partial(leading.run, leading.prepare(SLOTS)))


def follower_calls(machine: str, commands: int) -> Calls:
    leading = LeaderDriver(Load(machine, KEYS, 1, 1, commands))
    for accepts in leading.run(leading.prepare(WARM_UP)):
        leading.follow(accepts)
    taken = leading.run(leading.prepare(SLOTS))

    def follow() -> None:
        for accepts in taken:
            leading.follow(accepts)

    return count_calls(follow)


def client_calls(_machine: str, commands: int) -> Calls:
    client = Client(["here"], Random(0))
    asked = [b"x" * 80] * commands
    answers = [
        codec.encode(
            Results(1, tuple(Result(first + n, Status.DONE, slot, b"") for n in range(commands)))
        )
        for slot, first in enumerate(range(1, (WARM_UP + SLOTS) * commands + 1, commands), 1)
    ]

    def write(answer: bytes) -> list[Ended]:
        client.submit("machine", asked, 100.0)
        for effect in client.flush(1.0):
            assert isinstance(effect, Transmit)
            codec.encode(effect.message)
        effects = client.handle(Answered(codec.decode_answer(answer)), 1.0)
        return [each for each in effects if isinstance(each, Ended)]

    client.submit("machine", asked, 100.0)
    client.flush(1.0)
    (opening,) = client.handle(Connected("here"), 1.0)
    assert isinstance(opening, Transmit)
    assert isinstance(opening.message, OpenSession)
    (first,) = client.handle(Answered(SessionOpened(opening.message.nonce, 1)), 1.0)
    assert isinstance(first, Transmit)
    assert isinstance(first.message, Submit)
    client.handle(Answered(codec.decode_answer(answers[0])), 1.0)
    for answer in answers[1:WARM_UP]:
        assert len(write(answer)) == commands

    def write_all() -> None:
        for answer in answers[WARM_UP:]:
            write(answer)

    return count_calls(write_all)


PATHS = {"leader": leader_calls, "follower": follower_calls, "client": client_calls}


@pytest.mark.parametrize("commands", [1, 8, 40])
@pytest.mark.parametrize(("path", "machine"), CALL_BUDGETS)
def test_function_calls_per_slot_stay_within_budget(path: str, machine: str, commands: int) -> None:
    figures = CALL_BUDGETS[path, machine][commands]
    for kind, figure, calls in zip(
        ("Python", "C"), figures, PATHS[path](machine, commands), strict=True
    ):
        assert calls <= figure * BUDGET_TOLERANCE, (
            f"{calls} {kind} calls for a slot of {commands}, not {figure}"
        )


def test_benchmarked_writes_succeed_and_are_applied_by_the_follower() -> None:
    leading = LeaderDriver(Load(CONFIG, KEYS, 2, 3, 4))
    for accepts in leading.run(leading.prepare(SLOTS)):
        leading.follow(accepts)
    answers = [
        codec.decode_answer(frame)
        for frames in leading.node.to_clients.values()
        for frame in frames
    ]
    results = [each for answer in answers if isinstance(answer, Results) for each in answer.results]
    assert [each.status for each in results] == [Status.DONE] * 12
    leader, follower = leading.node.replica.executor, leading.follower.replica.executor
    assert follower.applied_through == leader.applied_through - 1 == SLOTS
    assert follower.results_digest[:8] == leader.results_digest_at(SLOTS)


# --- growth --------------------------------------------------------------------------------------


def assert_flat(few: Calls, many: Calls) -> None:
    for before, after in zip(few, many, strict=True):
        assert before / GROWTH <= after <= before * GROWTH, f"{few} before, {many} after"


@pytest.mark.slow
@pytest.mark.parametrize("machine", [CONFIG, MINIMAL])
def test_write_costs_the_same_at_a_hundred_times_as_many_keys(machine: str) -> None:
    few, many = 1_000, 100_000

    def calls(keys: int) -> Calls:
        load = Load(machine, keys, 1, 1, 1_000)
        leading = LeaderDriver(load)
        # Write equally often at both sizes, so that both have compacted as much history.
        for _ in range(many // 1_000):
            leading.run(leading.prepare(1))
        load.commands = 8
        # Exclude snapshots: benchmarks.growth measures their amortized cost.
        while leading.node.saving:
            leading.run(leading.prepare(1))
        leading.run(leading.prepare(WARM_UP))
        return count_calls(partial(leading.run, leading.prepare(SLOTS)))

    assert_flat(calls(few), calls(many))


@pytest.mark.slow
def test_write_costs_the_same_however_many_sessions_there_are() -> None:
    def calls(sessions: int) -> Calls:
        leading = LeaderDriver(Load(MINIMAL, KEYS, sessions, 1, 8))
        leading.run(leading.prepare(2 * sessions))  # a session's second write evicts its first
        return count_calls(partial(leading.run, leading.prepare(SLOTS)))

    assert_flat(calls(1), calls(1_000))


@pytest.mark.slow
def test_write_costs_the_same_however_long_the_log() -> None:
    leading = LeaderDriver(Load(MINIMAL, KEYS, 1, 1, 8))
    leading.run(leading.prepare(WARM_UP))
    short = count_calls(partial(leading.run, leading.prepare(SLOTS)))
    leading.run(leading.prepare(2_000))
    assert_flat(short, count_calls(partial(leading.run, leading.prepare(SLOTS))))
