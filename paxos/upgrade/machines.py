"""The place where a state machine gets the old rules that it must hold from its creation on."""

from __future__ import annotations

import sys

from paxos.core.state_machine import StateMachine


def add_old_rules(machine: StateMachine) -> None:
    """Prepare a state machine for old entries and snapshots, before its executor first uses it.

    It is changed in place, because the node and the application already refer to it. A machine may
    be passed more than once.
    """
    if "statemachines.typed.machine" not in sys.modules:
        return  # a node without typed machines starts sooner if it never loads that package
    from paxos.upgrade.typed_rules import accept_old_schemas
    from statemachines.typed.machine import Machine

    if isinstance(machine, Machine):
        accept_old_schemas(machine)
