"""A ``State`` below feature level 9, and its switch to today's store."""

import itertools
from dataclasses import dataclass, field

import pytest

import paxos
from paxos import Stamp, typed
from statemachines.typed.values.encoding import from_bytes
from tests.statemachines.typed.store.auctions import (
    AT,
    Auction,
    Award,
    Bid,
    Patch,
    Recurse,
    User,
    auction,
)
from tests.upgrade.old_schemas import at_level, schema_at, with_old_rules


@dataclass
class MutableBid:
    cents: int


@dataclass
class MutableAuction(typed.State):
    bids: list[MutableBid] = field(default_factory=list)


def apply(machine, command):
    at = Stamp(1, 0, 0)
    at.feature = 8
    return from_bytes(machine.apply(typed.request_bytes(command), at))


def test_old_results_hold_until_the_schema_is_raised_on_running_and_restored_replicas():
    running, restored = at_level(auction(), 8), at_level(auction(), 8)
    assert [apply(running, Award()), apply(running, Award())] == [1, 2]
    restored.restore(running.snapshot())
    for machine in (running, restored):
        at_level(machine)
        assert [apply(machine, Award()), apply(machine, Award())] == [2, 2]
        assert machine.state == Auction([Bid(1)] * 2)
    assert list(running.snapshot()) == list(restored.snapshot())


def test_switch_keeps_a_record_that_a_command_could_no_longer_store():
    serial_numbers = itertools.count()

    @dataclass(frozen=True)
    class Lot:
        name: str

        def __post_init__(self):
            object.__setattr__(self, "trace_id", next(serial_numbers))

    @dataclass
    class Sale(typed.State):
        lot: Lot | None = None

    @dataclass(frozen=True)
    class Offer(typed.Command[Sale, None]):
        def apply(self, state, at):
            state.lot = Lot("vase")

    machine = at_level(typed.Machine(Sale, Offer, check_determinism=False), 8)
    apply(machine, Offer())
    assert at_level(machine).state.lot == Lot("vase")


@pytest.mark.parametrize(("level", "more"), [(5, 3), (8, 1), (9, 0), (10, 0), (11, 0)])
def test_recursion_depth_of_a_command_is_fixed_for_each_old_level(level, more):
    old, new = (at_level(typed.Machine(Auction, Recurse), each) for each in (level, 12))
    assert apply(old, Recurse()) == apply(new, Recurse()) + more


def test_mutable_records_are_refused_below_feature_level_9():
    machine = with_old_rules(typed.Machine(MutableAuction, Award))
    with pytest.raises(paxos.MachineIncompatible, match=r"need feature level 9.*paxos snapshot"):
        machine.adopt(1, schema_at(auction(), 8))


def test_version_with_mutable_records_takes_over_the_state_of_level_8():
    machine = at_level(typed.Machine(MutableAuction, version=2, previous=auction()), 8)
    apply(machine, Award())
    at_level(machine).migrate(AT.at_version(2))
    assert machine.state == MutableAuction([MutableBid(1)])


def test_set_fields_are_derived_as_before_below_feature_level_9():
    result = apply(at_level(typed.Machine(Auction, Patch), 8), Patch(User(is_admin=False)))
    assert result == (("tags",), {"\0is_admin": False, "\0tags": ()})
