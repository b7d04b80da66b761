"""A typed machine has the rules of earlier feature levels only where a node or a replay runs it."""

import pytest

from paxos import MachineIncompatible
from paxos.upgrade.executor import OldExecutor
from statemachines.typed.machine import Machine
from statemachines.typed.rules import select_rules
from tests.statemachines.typed.store.auctions import auction
from tests.upgrade.old_schemas import at_level, schema_at


class Wrapper:
    """A user's class that passes on every call of the node."""

    def __init__(self, machine):
        for name in filter(lambda name: not name.startswith("_"), dir(machine)):
            setattr(self, name, getattr(machine, name))


@pytest.mark.parametrize("wrap", [lambda machine: machine, Wrapper], ids=["itself", "wrapped"])
@pytest.mark.parametrize("level", [5, 8, 9, 10, 11])
def test_old_schema_is_refused_until_an_executor_runs_the_machine(level, wrap, monkeypatch):
    monkeypatch.setattr(Machine, "_select_rules", staticmethod(select_rules))
    schema = schema_at(auction(), level)
    with pytest.raises(MachineIncompatible, match="no schema of feature level 12"):
        auction().adopt(1, schema)
    machine = auction()
    OldExecutor({"auction": wrap(machine)}, lambda *_: [], 10, 100)
    assert not machine._has_old_rules
    machine.adopt(1, schema)
    assert machine._has_old_rules
    assert not at_level(machine)._has_old_rules


def test_cluster_below_level_12_gets_no_schema():
    machine = auction()
    assert machine.common_schema(1, [machine.describe()], b"", True, 11) is None
