"""State machines for a trial replay, which leaves the given instances in their initial state."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from paxos.core.errors import MachineIncompatible
from paxos.core.serving.hooks import read_snapshot, restore
from paxos.core.state_machine import StateMachine
from paxos.replay.record import chunks_digest
from statemachines import typed
from statemachines.typed.interface import copy_machine


@contextmanager
def scratch_machines(machines: Mapping[str, StateMachine]) -> Iterator[dict[str, StateMachine]]:
    """Yield state machines that may be changed inside the context.

    A typed state machine is copied. Any other may hold locks or files, which a copy would share, so
    it is used itself, and then restored from a snapshot of its initial state.

    Raises:
        MachineIncompatible: Its ``restore`` keeps some changes, which would then be made twice.
    """
    shared = {name: each for name, each in machines.items() if type(each) is not typed.Machine}
    initial = {name: list(read_snapshot(each)) for name, each in shared.items()}
    expected = {name: _reset(name, each, initial[name]) for name, each in shared.items()}
    try:
        yield {
            name: copy_machine(m) if type(m) is typed.Machine else m for name, m in machines.items()
        }
    finally:
        found = {name: _reset(name, each, initial[name]) for name, each in shared.items()}
    for name in shared:
        if found[name] != expected[name]:
            raise MachineIncompatible(
                f"state machine {name!r} needs a restore() that replaces the whole state: after a"
                " trial replay, it has not returned to its initial state. Its data is intact."
                " Correct restore(), or snapshot() if that differs for equal states"
            )


def _reset(name: str, machine: StateMachine, chunks: list[bytes]) -> bytes:
    """Restore a state machine, and return the digest of its state."""
    restore(name, machine, chunks)
    return chunks_digest(read_snapshot(machine))
