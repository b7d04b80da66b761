"""Initial data: the state that a test's factory assigns to a new typed state machine."""

from __future__ import annotations

from jepsen_like.harness.machine_calls import snapshot_bytes
from paxos.core.state_machine import StateMachine
from statemachines import typed


def has_initial_data(machine: StateMachine) -> bool:
    """Return whether a new machine is typed, and its state differs from that of its class."""
    return isinstance(machine, typed.Machine) and bool(snapshot_bytes(machine))
