"""Sets below feature level 10."""

from dataclasses import dataclass, field

import pytest

from paxos import Stamp, typed
from paxos.core.errors import MachineIncompatible
from statemachines.typed.requests.base import decode_request_result
from tests.upgrade.old_schemas import at_level, schema_at, with_old_rules

NUMBERS = (1, 8, 17, 64, 130, 300)  # their hash order is not ascending


@dataclass(frozen=True)
class Route:
    stops: frozenset[int] = frozenset([16, 8, 0])  # they collide, so their order is this one


@dataclass
class Lift(typed.State):
    floors: frozenset[int] = frozenset(NUMBERS)
    trips: list[frozenset[int]] = field(default_factory=lambda: [frozenset(NUMBERS)])
    counts: dict[frozenset[int], int] = field(default_factory=lambda: {frozenset(NUMBERS): 1})
    routes: list[Route] = field(default_factory=lambda: [Route()])


@dataclass(frozen=True)
class Ride(typed.Command[Lift, list[tuple[bool, list[int]]]]):
    floors: set[int]
    skipped: frozenset[int] = frozenset(NUMBERS)

    def apply(self, lift, at):
        sets = (
            self.floors,
            self.skipped,
            lift.floors,
            *lift.trips,
            *lift.counts,
            lift.routes[0].stops,
        )
        return [(type(each) in (set, frozenset), list(each)) for each in sets]


@dataclass(frozen=True)
class Trips(typed.Query[Lift, int]):
    def answer(self, lift):
        return len(lift.trips) + len(lift.routes)


def test_sets_are_built_in_ones_below_level_10_and_ordered_from_then_on():
    def switch_to(level):
        at_level(machine, level)
        machine.query(typed.request_bytes(Trips()))  # this must not decode them for commands
        at = Stamp(1, 0, 0)
        return decode_request_result(ride, machine.apply(typed.request_bytes(ride), at))

    machine, ride = typed.Machine(Lift, Ride, Trips), Ride(set(NUMBERS))
    assert switch_to(9) == [*[(True, list(frozenset(NUMBERS)))] * 5, (True, [16, 8, 0])]
    assert switch_to(10) == [*[(False, list(NUMBERS))] * 5, (False, [0, 8, 16])]


def test_cluster_below_level_10_refuses_a_set_in_the_state():
    @dataclass
    class Old(typed.State):
        tags: dict[str, frozenset[str]] = field(default_factory=dict)

    @dataclass
    class New(typed.State):
        tags: dict[str, set[str]] = field(default_factory=dict)

    old, new = typed.Machine(Old), with_old_rules(typed.Machine(New))
    schemas = {level: schema_at(old, level) for level in (9, 10)}
    with pytest.raises(MachineIncompatible, match=r"set in the state.*level 10.*paxos snapshot"):
        new.adopt(1, schemas[9])
    new.adopt(1, schemas[10])
