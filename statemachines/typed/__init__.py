"""Typed state machines, whose state, commands, queries and watches are dataclasses.

This package implements the interface in ``paxos.core.state_machine``, including serialization and
snapshots. A command declares the state that it changes and the type that it returns::

    @dataclass(frozen=True)
    class Add(typed.Command[Total, int]):
        amount: int

        def apply(self, total: Total, at: paxos.Stamp) -> int: ...

Classes and fields are stored under their wire names, which default to their names in the source.
Wire names, types and defaults are part of the stored format.
"""

from statemachines.typed.client import (
    BlockingClient,
    BlockingMachineClient,
    Client,
    RequestNotKnown,
)
from statemachines.typed.machine import Machine
from statemachines.typed.names import field
from statemachines.typed.requests import NOT_KNOWN, Command, Query, Watch, request_bytes
from statemachines.typed.state import CHUNK_BYTES_MAX

__all__ = [
    "CHUNK_BYTES_MAX",
    "NOT_KNOWN",
    "BlockingClient",
    "BlockingMachineClient",
    "Client",
    "Command",
    "Machine",
    "Query",
    "RequestNotKnown",
    "Watch",
    "field",
    "request_bytes",
]
