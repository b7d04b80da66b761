"""The two msgpack encoders give the same bytes, also if several threads use them at once."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.codec.packer import pack, packer
from paxos.core.consensus.ballot import Ballot
from paxos.core.messages import Status


def test_concurrent_packing_in_two_threads_corrupts_neither_result() -> None:
    got = []
    other = threading.Thread(target=lambda: got.append(packer.pack((77, b"other"))))

    class Interrupted(Ballot):
        """Lets another thread run while it is packed, as a garbage collection may."""

        def __iter__(self) -> Iterator[int]:
            other.start()
            other.join()
            return super().__iter__()

    assert packer.pack((8, Interrupted(3, 1), b"own")) == msgpack.packb((8, (3, 1), b"own"))
    assert got == [msgpack.packb((77, b"other"))]


def test_both_encoders_agree_at_every_change_of_the_header() -> None:
    sizes = [limit + step for limit in (16, 32, 256, 65536) for step in (-1, 0)]
    numbers = [2**bits + step for bits in (0, 7, 8, 16, 32, 63) for step in (-1, 0)]
    others = [None, True, False, Ballot(3, 1), Status.REFUSED, "\N{SNOWMAN}"]
    sequences = [each * size for each in (b"b", "s", (0,), [0]) for size in sizes]
    for value in (*numbers, *others, *sequences):
        assert pack(value) == msgpack.packb(value)


@pytest.mark.parametrize("value", ["bank", b"command", 7])
def test_subclass_of_a_scalar_is_encoded_as_its_value(value: object) -> None:
    """For example, tomlkit returns the name of a state machine as a subclass of ``str``."""
    subclass = type("Subclass", (type(value),), {"__str__": lambda _: "other"})
    assert pack([subclass(value)]) == msgpack.packb([value])


def test_other_types_are_refused() -> None:
    with pytest.raises(TypeError, match="object"):
        pack([object()])


@given(st.recursive(st.integers(0, 2**63) | st.binary() | st.text(), st.lists, max_leaves=20))
def test_both_encoders_give_the_same_bytes(value: object) -> None:
    assert pack(value) == msgpack.packb(value)
