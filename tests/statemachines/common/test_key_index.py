"""The ordered key index, compared with a sorted list."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from statemachines.common import key_index
from statemachines.common.key_index import KeyIndex


def test_key_index_scans_its_initial_keys_in_order() -> None:
    keys = [f"{number:05}" for number in range(5000)]
    index = KeyIndex(keys)
    assert list(index.scan()) == keys
    assert list(index.scan("02500")) == keys[2500:]
    assert list(index.scan("0249999")) == keys[2500:]
    assert list(index.scan("9")) == []


@given(
    before=st.sets(st.integers(0, 40)),
    moves=st.lists(st.tuples(st.booleans(), st.integers(0, 40)), max_size=100),
)
def test_key_index_snapshot_is_unaffected_by_later_changes(
    before: set[int], moves: list[tuple[bool, int]]
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(key_index, "_BLOCK_KEYS_MAX", 4)
        index = KeyIndex([f"{number:02}" for number in sorted(before)])
        twin = {f"{number:02}" for number in before}
        captures: list[tuple[list[list[str]], list[str]]] = []
        for add, number in moves:
            captures.append((index.capture(), sorted(twin)))
            key = f"{number:02}"
            if add and key not in twin:
                index.add(key)
                twin.add(key)
            elif not add and key in twin:
                index.remove(key)
                twin.remove(key)
        assert list(index.scan()) == sorted(twin)
        assert (len(index), index.first()) == (len(twin), min(twin, default=None))
        for blocks, keys in captures:
            assert [key for block in blocks for key in block] == keys


def test_emptied_key_index_can_be_refilled() -> None:
    index = KeyIndex(["a", "b"])
    for key in ("b", "a"):
        index.remove(key)
    assert list(index.scan()) == []
    index.add("c")
    assert list(index.scan()) == ["c"]


def test_ascending_inserts_fill_each_block_completely() -> None:
    index: KeyIndex[tuple[int, int]] = KeyIndex()
    for number in range(2500):
        index.add((number // 7, number))
    assert [len(block) for block in index.capture()] == [1024, 1024, 452]
    assert list(index.scan((100, 0))) == [(n // 7, n) for n in range(700, 2500)]


def test_key_index_orders_by_code_points_as_utf8_does() -> None:
    keys = ["z", "é", "\uffff", "\U00010000", "a/b", "a", "a-b"]
    index = KeyIndex()
    for key in keys:
        index.add(key)
    assert list(index.scan()) == sorted(keys, key=str.encode)


@given(
    moves=st.lists(st.tuples(st.booleans(), st.integers(0, 40)), max_size=200),
    start=st.integers(0, 40),
)
def test_key_index_matches_a_sorted_list_after_random_operations(
    moves: list[tuple[bool, int]], start: int
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(key_index, "_BLOCK_KEYS_MAX", 4)
        index = KeyIndex()
        twin: set[str] = set()
        for add, number in moves:
            key = f"{number:02}"
            if add and key not in twin:
                index.add(key)
                twin.add(key)
            elif not add and key in twin:
                index.remove(key)
                twin.remove(key)
        assert list(index.scan()) == sorted(twin)
        assert list(index.scan(f"{start:02}")) == sorted(k for k in twin if k >= f"{start:02}")


def test_key_index_with_many_keys_in_random_order_stays_sorted() -> None:
    rng = random.Random(7)
    keys = [f"site-{number}" for number in range(20_000)]
    rng.shuffle(keys)
    index = KeyIndex()
    for key in keys:
        index.add(key)
    for key in keys[:15_000]:
        index.remove(key)
    assert list(index.scan()) == sorted(keys[15_000:])


def test_key_index_counts_the_smaller_keys_across_blocks() -> None:
    index = KeyIndex(list(range(0, 3000, 2)))
    for key in range(3002):
        count = min((key + 1) // 2, 1500)
        assert index.rank(key) == count
        assert index.before(key) == (2 * count - 2 if count else None)


@given(
    before=st.sets(st.integers(0, 60)),
    changes=st.lists(st.sets(st.integers(0, 60), max_size=12), max_size=20),
    window=st.tuples(st.integers(0, 60), st.integers(0, 60)),
)
def test_key_index_has_positions_and_leaves_copies_unchanged(before, changes, window):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(key_index, "_BLOCK_KEYS_MAX", 8)
        index, twin, earlier = KeyIndex(sorted(before)), set(before), []
        for toggled in changes:
            keys = sorted(twin)
            first, end = sorted(index.rank(each) for each in window)
            assert [first, end] == sorted(sum(key < each for key in keys) for each in window)
            assert list(index.between(first, end, reverse=True)) == keys[first:end][::-1]
            if len(keys) % 2:
                earlier += [(index.copy().scan(), keys)]
            for key in toggled:
                (index.remove if key in twin else index.add)(key)
            twin ^= toggled
    assert all(list(iterator) == keys for iterator, keys in earlier)
