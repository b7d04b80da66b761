"""A seeded stamp gives a resent command the same UUIDs in any slot."""

from paxos.core.state_machine import Stamp


def test_uuid_of_a_seeded_stamp_depends_only_on_the_seed():
    first, later = Stamp(1, 0, 10), Stamp(9, 3, 99)
    assert first._with_seed("a").uuid() == later._with_seed("a").uuid()
    assert first._with_seed("a").uuid() != first._with_seed("b").uuid()
