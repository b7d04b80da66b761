"""State machines for a trial replay, which leaves the given instances in their initial state."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from paxos.core.serving.hooks import read_snapshot, restore
from paxos.core.state_machine import StateMachine
from statemachines import typed
from statemachines.typed.interface import copy_machine


@contextmanager
def scratch_machines(machines: Mapping[str, StateMachine]) -> Iterator[dict[str, StateMachine]]:
    """Yield state machines that may be changed inside the context.

    A typed state machine is copied. Any other may hold locks or files, which a copy would share, so
    it is used itself, and then restored from a snapshot of its initial state.
    """
    shared = {name: each for name, each in machines.items() if type(each) is not typed.Machine}
    initial = {name: list(read_snapshot(each)) for name, each in shared.items()}
    try:
        yield {
            name: copy_machine(m) if type(m) is typed.Machine else m for name, m in machines.items()
        }
    finally:
        for name, chunks in initial.items():
            restore(name, machines[name], chunks)
