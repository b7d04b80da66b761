"""The packed pages of an index, compared with a sorted list."""

from bisect import bisect_left
from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos import typed
from paxos.core.errors import Abort
from statemachines.typed.indexes import packed_index
from statemachines.typed.indexes.packed_index import PackedIndex, sort_into_pieces
from statemachines.typed.values import stepwise
from tests.statemachines.typed.indexes.test_index import Order, Shop
from tests.statemachines.typed.store.test_objects import Replica

# Few different bytes give shared prefixes, and entries that are the start of others.
entries = st.lists(st.sampled_from(b"\0a\xff"), max_size=4).map(bytes)


@given(
    before=st.lists(entries, unique=True, max_size=60),
    changes=st.lists(st.tuples(st.sets(entries, max_size=25), entries, entries), max_size=12),
    is_bulk=st.booleans(),
)
def test_packed_index_has_positions_and_leaves_copies_and_iterators_unchanged(
    before, changes, is_bulk
):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(packed_index, "PAGE_ENTRIES_MAX", 3)
        patch.setattr(packed_index, "GROUP_PAGES_MAX", 4)
        patch.setattr(packed_index, "_PIECE_ENTRIES", 2)
        patch.setattr(stepwise, "RUN_ITEMS", 4)
        patch.setattr(stepwise, "_SAMPLE_DISTANCE", 2)
        pieces = [each for start in range(3) for each in sort_into_pieces(before[start::3])]
        index, twin, earlier = PackedIndex.from_pieces(pieces), set(before), []
        for toggled, *window in changes:
            keys = sorted(twin)
            first, end = sorted(map(index.rank, window))
            assert [first, end] == sorted(bisect_left(keys, each) for each in window)
            assert list(index.between(first, end, reverse=True)) == keys[first:end][::-1]
            earlier += [(index.between(first, end), keys[first:end], index.copy(), keys)]
            if is_bulk:
                index.add_all(toggled - twin)
            added = () if is_bulk else toggled - twin
            index.replace([*(twin & toggled), *keys[:1]], [*added, *keys[:1]])
            assert all(0 < len(sizes) <= 4 and max(sizes) <= 3 for *_, sizes in index.groups)
            twin = (twin ^ toggled) | set(keys[:1])
    assert list(index.between(0, len(index))) == sorted(twin)
    for iterator, span, copy, keys in earlier:
        assert (list(iterator), list(copy.between(0, len(copy)))) == (span, keys)


def test_packed_index_can_be_emptied_and_filled_again():
    keys = [b"%05d" % number for number in range(7000)]
    index = PackedIndex()
    index.replace([], keys)
    assert len(index.groups) > 1
    assert list(index.between(10, 6990)) == keys[10:6990]
    index.replace(keys, [])
    assert (len(index), index.rank(b"1"), index.groups) == (0, 0, [])
    index.replace([], [b"a"])
    assert list(index.between(0, 1)) == [b"a"]


@dataclass
class Keys(typed.State):
    numbers: dict[int, list[int]] = field(default_factory=dict)
    texts: dict[str, list[int]] = field(default_factory=dict)
    by_number = typed.Index("numbers")
    by_text = typed.Index("texts")


def test_keys_with_short_and_long_entries_are_returned_in_order():
    numbers = [-10, 0, 1, 10, 101, 1200, 2**63 - 1, 10**19 - 1, 10**19]
    texts = ["", "\0", "a", "a\0b", "x" * 252, "x" * 253, "é", "\U0001f600"]
    replica = Replica(Keys)
    replica.machine.state = Keys({n: [1, 2] for n in numbers}, {text: [1, 2] for text in texts})
    state = replica.machine.state
    assert (state.by_number.find_keys(), state.by_text.find_keys()) == (numbers, texts)


def test_query_counts_the_texts_that_it_reads_from_the_entries():
    tags = ["", "\0", "\0\1", "a\0\xff", "é"]
    replica = Replica(Shop)
    replica.machine.state = Shop({1: Order("a", tags=tags), 2: Order("b", tags=[*tags])})
    assert replica.read(lambda s: s.by_tag.counts()) == repr(dict.fromkeys(tags, 2))


@pytest.mark.parametrize("entries", [[], [b"ab"], [b"ab", b"ad"]])
@pytest.mark.parametrize("absent", [b"a", b"ac", b"ae", b"bb"])
def test_removing_an_absent_entry_stops_the_node_and_changes_nothing(entries, absent):
    index = PackedIndex()
    index.replace([], entries)
    with pytest.raises(Abort, match="delete the"):
        index.replace([absent], [])
    assert list(index.between(0, len(index))) == entries
