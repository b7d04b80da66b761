"""The questions that decide whether user code may run in a thread, on a copy of the state.

A typed machine answers them for each call. A hand-written one consents for all its queries by
defining ``copy_for_queries``. As for that method, an attribute that is only forwarded is ignored.
"""

from __future__ import annotations

from typing import Any

from paxos.core.serving.executor import Executor
from paxos.core.state_machine import Placement


def declares_background(executor: Executor, machine: str, query: bytes) -> bool:
    """Whether a query or watch runs on a copy even if it has never been slow."""
    source: Any = executor.versions.machines.get(machine)
    return (
        "_declares_background" in vars(type(source))
        and source._declares_background(query)
        and executor.can_copy(machine)
    )


def place_query(executor: Executor, machine: str, name: bytes) -> Placement:
    """Decide for the queries or watches of one name. This can take a millisecond."""
    return _ask(executor, machine, "_place_query", name)


def place_rehearsal(executor: Executor, machine: str, version: int) -> Placement:
    """Decide for the migrations up to ``version``."""
    return _ask(executor, machine, "_place_rehearsal", version)


def _ask(executor: Executor, machine: str, method: str, subject: bytes | int) -> Placement:
    if not executor.can_copy(machine):
        return Placement(False)
    source = executor.versions.machines[machine]
    place = vars(type(source)).get(method)
    return Placement(True) if place is None else place(source, subject)
