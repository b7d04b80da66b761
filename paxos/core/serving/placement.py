"""The questions that decide whether user code may run in a thread, on a copy of the state.

A typed machine answers them for each call. A hand-written one consents for all its queries by
defining ``copy_for_queries``. As for that method, an attribute that is only forwarded is ignored.
"""

from __future__ import annotations

from collections.abc import Callable

from paxos.core.machine_hooks import MachineHooks, find_hook
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import Placement


def declares_background(executor: Executor, machine: str, query: bytes) -> bool:
    """Whether a query or watch runs on a copy even if it has never been slow."""
    declares = find_hook(executor.versions.machines.get(machine), MachineHooks._declares_background)
    return declares is not None and declares(query) and executor.can_copy(machine)


def place_query(executor: Executor, machine: str, name: bytes) -> Placement:
    """Decide for the queries or watches of one name. This can take a millisecond."""
    return _ask(executor, machine, MachineHooks._place_query, name)


def place_rehearsal(executor: Executor, machine: str, version: int) -> Placement:
    """Decide for the migrations up to ``version``."""
    return _ask(executor, machine, MachineHooks._place_rehearsal, version)


def _ask[T](
    executor: Executor, machine: str, hook: Callable[[MachineHooks, T], Placement], subject: T
) -> Placement:
    if not executor.can_copy(machine):
        return Placement(False)
    place = find_hook(executor.versions.machines[machine], hook)
    return Placement(True) if place is None else place(subject)
