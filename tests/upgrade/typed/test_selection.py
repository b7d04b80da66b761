"""A typed machine has the rules of earlier feature levels only where a node or a replay runs it."""

import copy

import pytest

from paxos import MachineIncompatible
from tests.statemachines.typed.store.auctions import auction
from tests.upgrade.old_schemas import at_level, schema_at, with_old_rules


@pytest.mark.parametrize("level", [5, 8, 9, 10, 11])
def test_old_schema_is_refused_unless_the_machine_or_its_original_has_the_old_rules(level):
    schema = schema_at(auction(), level)
    with pytest.raises(MachineIncompatible, match="no schema of feature level 12"):
        auction().adopt(1, schema)
    machine = copy.copy(with_old_rules(auction()))
    assert not machine._has_old_rules
    machine.adopt(1, schema)
    assert machine._has_old_rules
    assert not at_level(machine)._has_old_rules


def test_cluster_below_level_12_gets_no_schema():
    machine = auction()
    assert machine.common_schema(1, [machine.describe()], b"", True, 11) is None
