"""The transaction and watch checkers, on a valid history and on each kind of anomaly."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from jepsen_like.checkers.transactions import check_transactions
from jepsen_like.checkers.watches import WatchResponse, Write, check_watches
from jepsen_like.history import NEMESIS, Entry, HistoryError
from tests.jepsen_like.checkers.history_builder import HistoryBuilder


def wrote(hand: HistoryBuilder, process: int, revision: int, **puts: Any) -> HistoryBuilder:
    return hand.done(process, "transact", {"put": puts, "if": {}}, {"revision": revision})


def read(hand: HistoryBuilder, process: int, revision: int, **values: Any) -> HistoryBuilder:
    answer = {"revision": revision, "values": values}
    return hand.done(process, "read", list(values), answer)


def watched(
    hand: HistoryBuilder, process: int, after: int, through: int, *events: list[Any]
) -> HistoryBuilder:
    answer = {"events": list(events), "through": through, "compacted": False}
    return hand.done(process, "watch", {"from": after, "keys": None}, answer)


def valid_history() -> HistoryBuilder:
    """Return a valid history of two writes, a read and a watch."""
    hand = wrote(HistoryBuilder(), 1, 1, a=1, b=1)
    wrote(hand, 2, 3, a=2, b=None)
    read(hand, 3, 3, a=2, b=None)
    return watched(hand, 3, 0, 3, [1, "a", 1], [1, "b", 1], [3, "a", 2], [3, "b", None])


def test_valid_history_passes() -> None:
    assert check_transactions(valid_history().history).verdict == "yes"


@pytest.mark.parametrize(
    "lie",
    [
        lambda hand: read(hand, 1, 3, a=2, b=1),
        lambda hand: read(hand, 1, 3, a=1),
        lambda hand: read(hand, 1, 3, a=7),
        lambda hand: read(hand, 1, 1, a=1, b=1),
        lambda hand: wrote(hand, 1, 3, c=1),
        lambda hand: wrote(hand, 1, 2, c=1),
        lambda hand: hand.done(1, "transact", {"put": {}, "if": {"a": 1}}, {"revision": 4}),
        lambda hand: hand.done(
            1, "transact", {"put": {}, "if": {"a": 2}}, {"revision": 4, "done": False}
        ),
        lambda hand: watched(hand, 1, 0, 3, [1, "a", 1], [1, "b", 1]),
        lambda hand: watched(hand, 1, 1, 3, [3, "a", 2], [3, "a", 2]),
        lambda hand: watched(hand, 1, 1, 3, [1, "a", 1], [3, "a", 2]),
        lambda hand: watched(hand, 1, 0, 3, [3, "a", 2], [1, "a", 1], [1, "b", 1]),
        lambda hand: watched(hand, 1, 1, 3, [3, "a", 9]),
        lambda hand: watched(hand, 1, 3, 4, [4, "c", 9]),
        lambda hand: watched(hand, 1, 1, 2, [3, "a", 2]),
        lambda hand: watched(hand, 1, 3, 1),
    ],
    ids=[
        "torn read",
        "stale value",
        "value of nobody",
        "read of the past",
        "revision of another write",
        "revision of the past",
        "guard that did not hold",
        "guard that held and refused",
        "watch with a gap",
        "watch that repeats",
        "watch that repeats what it came from",
        "watch out of order",
        "watch with another value",
        "watch of what nobody wrote",
        "watch beyond its end",
        "watch that goes back",
    ],
)
def test_each_anomaly_is_detected(lie: Callable[[HistoryBuilder], HistoryBuilder]) -> None:
    hand = lie(valid_history())
    judged = check_transactions(hand.history)
    assert judged.verdict == "no", judged
    assert judged.reason


def test_violation_reports_the_entry_of_the_invalid_read() -> None:
    hand = read(valid_history(), 1, 3, a=7)
    assert check_transactions(hand.history).entry == len(hand.history) - 1


def test_indeterminate_write_seen_by_a_watch_must_be_visible_to_later_reads() -> None:
    def half(seen: int) -> HistoryBuilder:
        hand = wrote(HistoryBuilder(), 1, 1, a=1)
        hand.invoke(2, "transact", {"put": {"a": 2}, "if": {"a": 1}}).info(2)
        watched(hand, 3, 0, 2, [1, "a", 1], [2, "a", 2])
        return read(hand, 3, 2, a=seen)

    assert check_transactions(half(2).history).verdict == "yes"
    assert check_transactions(half(1).history).verdict != "yes"


def test_indeterminate_write_seen_only_by_a_read_is_valid() -> None:
    hand = (
        wrote(HistoryBuilder(), 1, 1, a=1)
        .invoke(2, "transact", {"put": {"a": 2}, "if": {}})
        .info(2)
    )
    read(hand, 3, 2, a=2)
    assert check_transactions(hand.history).verdict == "yes"


def test_verdict_is_unknown_if_an_indeterminate_write_appears_twice() -> None:
    hand = (
        wrote(HistoryBuilder(), 1, 5, a=1)
        .invoke(2, "transact", {"put": {"a": 2}, "if": {}})
        .info(2)
    )
    read(hand, 3, 6, a=2)
    wrote(hand, 1, 7, a=3)
    read(hand, 3, 8, a=2)
    assert check_transactions(hand.history).verdict == "unknown"


def test_compacted_watch_is_valid() -> None:
    answer: dict[str, Any] = {"events": [], "through": None, "compacted": True}
    hand = valid_history().done(4, "watch", {"from": 0, "keys": None}, answer)
    assert check_transactions(hand.history).verdict == "yes"


def test_filtered_watch_must_deliver_only_its_keys() -> None:
    answer = {"events": [[1, "b", 1], [3, "b", None]], "through": 3, "compacted": False}
    hand = valid_history().done(4, "watch", {"from": 0, "keys": ["b"]}, answer)
    assert check_transactions(hand.history).verdict == "yes"
    hand.done(4, "watch", {"from": 0, "keys": ["c"]}, answer)
    assert check_transactions(hand.history).verdict == "no"


def test_watch_may_omit_the_deletion_of_an_absent_key() -> None:
    hand = wrote(HistoryBuilder(), 1, 1, a=1, b=None)
    assert check_transactions(watched(hand, 2, 0, 1, [1, "a", 1]).history).verdict == "yes"


def test_verdict_is_unknown_without_responses() -> None:
    hand = HistoryBuilder().invoke(1, "transact", {"put": {"a": 1}, "if": {}})
    hand.history.append(Entry(NEMESIS, "info", "kill", None, None, 1))
    assert check_transactions(hand.history).verdict == "unknown"


@pytest.mark.parametrize(
    "hand",
    [
        HistoryBuilder().done(1, "read", ["a"], {"revision": 1, "values": {}}),
        HistoryBuilder().done(1, "read", ["a"], None),
        HistoryBuilder().done(
            1, "watch", {"from": 0, "keys": None}, {"events": [[1]], "compacted": False}
        ),
        HistoryBuilder().done(1, "fly", None, {"revision": 1}),
    ],
)
def test_malformed_operation_raises_history_error(hand: HistoryBuilder) -> None:
    with pytest.raises(HistoryError) as caught:
        check_transactions(hand.history)
    assert caught.value.position == 1


def test_contradictory_watches_are_a_violation() -> None:
    unknown = [Write(0, float("inf"), {"a": 1}, {}), Write(0, float("inf"), {"a": 2}, {})]
    one = WatchResponse(5, 0, 4, None, [(4, "a", 1)])
    other = WatchResponse(6, 0, 4, None, [(4, "a", 2)])
    silent = WatchResponse(7, 3, 4, None, [])
    assert check_watches([one], {}, unknown).verdict == "yes"
    assert check_watches([one, other], {}, unknown).entry == 6
    assert check_watches([one, silent], {}, unknown).entry == 7


def test_watch_event_before_the_write_was_invoked_is_a_violation() -> None:
    delivery = WatchResponse(5, 0, 4, None, [(4, "a", 1)])
    assert check_watches([delivery], {4: Write(1, 9, {"a": 1}, {})}).verdict == "yes"
    assert check_watches([delivery], {4: Write(6, 9, {"a": 1}, {})}).verdict == "no"


def test_verdict_is_unknown_if_watches_delivered_no_events() -> None:
    assert check_watches([WatchResponse(5, 0, 4, None, [])], {}).verdict == "unknown"


def simulated(rng: Random, stale: bool) -> list[Entry]:
    """Return a history of concurrent clients on a store with several keys."""
    hand, state, past = HistoryBuilder(), dict[str, int](), dict[int, dict[str, int]]()
    revision, free, waiting = 0, [1, 2, 3, 4], dict[int, Any]()
    for number in range(1, 60):
        if free and rng.random() < 0.5:
            process = free.pop(rng.randrange(len(free)))
            if rng.random() < 0.5:
                keys = rng.sample("abc", rng.randint(1, 2))
                hand.invoke(process, "transact", {"put": dict.fromkeys(keys, number), "if": {}})
                revision += rng.randint(1, 2)
                state |= dict.fromkeys(keys, number)
                past[revision] = dict(state)
                waiting[process] = {"revision": revision}
            else:
                hand.invoke(process, "read", ["a", "b", "c"])
                seen = max((at for at in past if not stale or at < revision), default=0)
                values = {key: past.get(seen, {}).get(key) for key in "abc"}
                waiting[process] = {"revision": seen if stale else revision, "values": values}
        elif waiting:
            process = rng.choice(sorted(waiting))
            answer = waiting.pop(process)
            if rng.random() < 0.1:
                hand.info(process)
            else:
                hand.ok(process, answer)
                free.append(process)
    return hand.history


def test_correct_store_never_fails_and_stale_store_usually_fails() -> None:
    """A stale store may produce a valid history by chance."""
    sound = [check_transactions(simulated(Random(n), stale=False)).verdict for n in range(40)]
    stale = [check_transactions(simulated(Random(n), stale=True)).verdict for n in range(40)]
    assert sound.count("no") == 0
    assert sound.count("yes") > 30
    assert stale.count("no") > 30
