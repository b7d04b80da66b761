"""Constants that commands below feature level 12 have left changed."""

import pytest

from tests.statemachines.typed.store.constant_shops import (
    SPELLINGS,
    WAYS,
    Cart,
    define,
    reject,
    submit,
)
from tests.upgrade.old_schemas import at_level


@pytest.mark.parametrize("later", [10, 11, 12])
def test_slot_of_level_9_replays_with_the_changed_constant(later):
    machine, add = define(WAYS["list"])
    for level, user, items in [(9, "a", ["a"]), (9, "b", ["a", "b"]), (later, "c", ["c"])]:
        at_level(machine, level)
        assert submit(machine, add(user, user)) == items


@pytest.mark.parametrize("spell", SPELLINGS.values(), ids=SPELLINGS)
def test_leak_of_level_11_replays_after_a_restore_and_ends_at_level_12(spell):
    machine, add = define(spell(new := Cart([])))
    at_level(machine, 11)
    machine.restore(list(machine.snapshot()))
    reject(machine, add)
    reject(machine, add)
    assert new.items == ["poison", "poison"]
    at_level(machine, 12)
    assert submit(machine, add("bob", "milk")) == ["milk"]


def test_leak_of_two_machines_ends_at_level_12():
    new = Cart([])
    machines = [define(SPELLINGS["replace"](new)) for _ in range(2)]
    for machine, add in machines:
        at_level(machine, 11)
        reject(machine, add)
    for machine, add in machines:
        at_level(machine, 12)
        assert submit(machine, add("bob", "milk")) == ["milk"]
