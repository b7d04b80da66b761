"""The place where typed machines get the old rules, which they need before they see a stamp."""

from __future__ import annotations

from paxos.core.state_machine import HasSchema, StateMachine


def add_old_rules(machine: StateMachine) -> None:
    """Prepare a state machine for old entries and snapshots, before its executor first uses it."""
    if isinstance(machine, HasSchema):  # other nodes start sooner without the typed package
        from paxos.upgrade.typed_rules import accept_old_schemas

        accept_old_schemas()
