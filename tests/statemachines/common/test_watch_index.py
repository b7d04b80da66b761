"""The index of pending watches: which changes match which watch, and the cost of an idle one."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from statemachines.common.watch_index import WatchIndex

KEYS = ("a", "a/1", "a/1/x", "ab", "b")
PATTERNS = ("", "a", "a/", "a/1", "ab", "c")


class Changes:
    """Single-key changes that count how often they are read."""

    def __init__(self, keys: list[str]) -> None:
        self._keys = keys
        self.looks = 0

    def keys_at(self, revision: int) -> list[str]:
        self.looks += 1
        return [self._keys[revision - 1]]


def test_each_change_is_read_once_with_thousands_of_watches() -> None:
    changes = Changes([f"site-{number}/fps" for number in range(500)])
    index = WatchIndex()
    for number in range(5000):
        index.wait(b"query %d" % number, f"quiet-{number}/", False, 0)
    for through in range(1, 501):
        index.advance(changes.keys_at, through)
        for number in range(0, 5000, 100):
            waiting = index.find(b"query %d" % number)
            assert waiting is not None
            assert waiting.matched_at == 0
    assert changes.looks == 500


def test_no_change_is_read_without_watches() -> None:
    changes = Changes(["a"] * 10)
    index = WatchIndex()
    index.advance(changes.keys_at, 10)
    assert (changes.looks, index.through) == (0, 10)


def test_full_index_evicts_the_least_recently_used_watch() -> None:
    index = WatchIndex(pending_max=2)
    index.wait(b"1", "a", False, 0)
    index.wait(b"2", "a", False, 0)
    assert index.find(b"1") is not None
    index.wait(b"3", "b", True, 0)
    assert [index.find(query) is None for query in (b"1", b"2", b"3")] == [False, True, False]
    index.wait(b"4", "c", False, 0)
    index.wait(b"5", "d", False, 0)
    # Evicted watches leave no entries.
    assert set(index._patterns_by_prefix) == {"c", "d"}
    assert (index._patterns_by_key, index._prefix_length_counts, index._sorted_prefix_lengths) == (
        {},
        {1: 2},
        (1,),
    )


def test_change_matches_every_pending_watch_on_its_prefix() -> None:
    index = WatchIndex()
    index.wait(b"1", "a/", False, 0)
    index.wait(b"2", "a/", False, 0)
    index.advance(Changes(["b", "a/1", "a/1"]).keys_at, 3)
    for query in (b"1", b"2"):
        waiting = index.find(query)
        assert waiting is not None
        assert waiting.matched_at == 2
    # A later watch of the same prefix knows revision 3 and waits for what comes after it.
    index.wait(b"3", "a/", False, 3)
    waiting = index.find(b"3")
    assert waiting is not None
    assert waiting.matched_at == 0


@given(
    steps=st.lists(
        st.one_of(
            st.sampled_from(KEYS),
            st.tuples(st.sampled_from(PATTERNS), st.booleans()),
        ),
        max_size=40,
    ),
    waiting_max=st.sampled_from([2, 100]),
)
def test_index_records_the_first_matching_revision_of_each_watch(
    steps: list[str | tuple[str, bool]], waiting_max: int
) -> None:
    index = WatchIndex(waiting_max)
    log: list[str] = []
    watches: list[tuple[bytes, str, bool, int]] = []
    for number, step in enumerate(steps):
        if isinstance(step, str):
            log.append(step)
            continue
        index.advance(Changes(log).keys_at, len(log))
        watches.append((b"%d" % number, *step, len(log)))
        index.wait(b"%d" % number, *step, len(log))
    index.advance(Changes(log).keys_at, len(log))
    found = 0
    for query, pattern, exact, after in watches:
        waiting = index.find(query)
        if waiting is None:
            continue
        found += 1
        touches = [
            revision
            for revision, key in enumerate(log, 1)
            if revision > after and (key == pattern if exact else key.startswith(pattern))
        ]
        assert waiting.matched_at == (touches[0] if touches else 0)
    assert found == min(waiting_max, len(watches))


@pytest.mark.parametrize("exact", [True, False])
def test_identical_watch_queries_share_one_entry(exact: bool) -> None:
    index = WatchIndex()
    for _ in range(3):
        index.wait(b"1", "a", exact, 0)
    waiting = index.find(b"1")
    assert waiting is not None
    assert len(waiting.watched_patterns[0].queries) == 1


@pytest.mark.parametrize("take", [WatchIndex.take_dirty_flag, WatchIndex.take_dirty_queries])
def test_watches_that_have_ended_are_dropped_and_a_polled_one_is_kept(take) -> None:
    period, index = 10, WatchIndex()
    index.wait(b"idle", "quiet", True, 0)
    idle = index.find(b"idle")
    for revision in range(1, 20 * period):
        index.wait(b"delivered %d" % revision, "busy", True, revision - 1)
        index.wait(b"cancelled %d" % revision, f"never-{revision}/", False, revision - 1)
        index.advance(lambda _: ["busy"], revision)
        if take(index, period) in (True, None):
            assert index.find(b"idle") is idle
    assert index.pattern_count <= 1 + 2 * period
    assert index.find(b"delivered %d" % (17 * period)) is None
    assert index.find(b"delivered %d" % (20 * period - 1)) is not None
