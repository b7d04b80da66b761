"""Replicas compare what commands, timers and migrations change, and name the first that differs."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest

from paxos import CommandFailed, typed
from paxos.core.errors import StatesDiffer
from paxos.core.messages import Status, Submit
from paxos.core.serving.results import Applied
from paxos.core.state_machine import RetryLater
from paxos.runtime.user_code.command_errors import difference_fields
from statemachines.typed.codec.serialization import to_bytes
from tests.core.serving.deployments import Fleet
from tests.core.serving.versioned_machines import executor_of


def shop(price=900, fee=1, cls=typed.Machine, **versions):
    @dataclass
    class Shop(typed.State):
        paid: dict[int, int] = field(default_factory=dict)
        is_fee_due: bool = False

        def due(self):
            return 0 if self.is_fee_due else None

        def pass_time(self, at):
            self.is_fee_due, self.paid[-1] = False, fee

    @dataclass(frozen=True)
    class Buy(typed.Command[Shop, None]):
        order: int

        def apply(self, state, at):
            if self.order < 0:
                raise CommandFailed("no")
            state.paid[self.order] = price if self.order == 7 else 900
            state.is_fee_due = self.order == 8

    return lambda: cls(Shop, Buy, **versions)


def buy(order):
    return to_bytes(("Buy", {"order": order}))


def first_difference(fleet, action):
    """Run until node 3 stops, and return what it reports."""
    with pytest.raises(StatesDiffer):
        action(), fleet.run(10.0)
    return difference_fields(next(iter(fleet.replicas[3].snapshots.differences.values())))


def test_command_with_the_same_result_and_another_change_is_named():
    fleet = Fleet(shop(), shop(), shop(price=950))
    fleet.write(buy(1))
    batch = Submit(fleet.session, 2, 0, "m", (buy(8), buy(-1), buy(7), buy(2)))
    found = first_difference(fleet, lambda: fleet.submit(fleet.leader, 7, batch))
    assert (found["request"], found["command"]) == (f"{fleet.session}.4", "['Buy', {'order': 7}]")
    assert found["here"] != found["there"]
    assert "changes and tasks of checksum" in found["here"]


def test_effects_of_all_sessions_in_a_slot_are_kept():
    applied = Applied()
    applied.effects_for(1)[5] = b"first"
    applied.effects_for(2)[5] = b"second"
    assert [applied.effects_of(session) for session in (1, 2)] == [{5: b"first"}, {5: b"second"}]


def test_timer_with_another_change_is_not_blamed_on_a_command():
    fleet = Fleet(shop(), shop(), shop(fee=2))
    found = first_difference(fleet, lambda: fleet.write(buy(8)))
    assert found["request"] is None
    assert found["here"].startswith("'m' with changes")


def test_replicas_agree_on_the_effect_of_a_migration_whether_rehearsed_or_replayed():
    def migrate(state, at):
        state.paid[0] = 1

    fleet = Fleet(shop(), shop(), shop())
    fleet.write(buy(1))
    fleet.deploy(shop(version=2, migrate=migrate))
    slot = fleet.status(1).activated_at
    assert fleet.versions() == [2, 2, 2]
    assert fleet.replicas[1].executor.recent_results_at(slot)[1].endswith(b"m")
    assert len({each.executor.results_digest for each in fleet.replicas.values()}) == 1


def test_effect_of_a_batched_call_is_not_left_for_a_later_slot():
    class Batched(typed.Machine):
        def apply(self, command, at):
            return super().apply(command, at)

        def apply_all(self, commands, at):
            return [self.apply(each, at) for each in commands]

    fleet = Fleet(shop(cls=Batched))
    fleet.write(buy(1))
    fleet.submit(1, 7, Submit(fleet.session, 2, 0, "m", (buy(2), buy(3))))
    fleet.settle()
    assert len(fleet.machine[1].state.paid) == 3
    assert fleet.machine[1]._paxos_take_effect() == 0


def test_query_that_may_succeed_later_is_refused_so_that_clients_retry():
    machine = shop()()

    def query(_):
        raise RetryLater("not yet")

    machine.query = query
    assert executor_of(machine).query("m", b"") == (Status.REFUSED, b"not yet")
