"""The state machine of the profile "load", whose commands only take time and space."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgpack

from jepsen_like.workload.registers import make_machines
from paxos.core.state_machine import Stamp, StateMachine

LOAD_MACHINE = "load"


class LoadMachine:
    """A state machine without state."""

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Do nothing."""
        return b""

    def query(self, query: bytes) -> bytes:
        """Return nothing."""
        return b""

    def snapshot(self) -> Iterable[bytes]:
        """Return no chunks."""
        return ()

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Do nothing."""


def make_load_machines() -> Mapping[str, StateMachine]:
    """Return new instances of the profile's state machines."""
    return {**make_machines(edge_config=False, locks=True), LOAD_MACHINE: LoadMachine()}


def load_command(name: str, number: int, seconds: float, size: int) -> bytes:
    """Encode a command as a typed one is, so that the leader knows its kind by ``name``.

    Args:
        name: The kind of command.
        number: Makes it unique.
        seconds: Its nominal duration.
        size: The bytes of padding.
    """
    command: bytes = msgpack.packb((name, (seconds, number, bytes(size))))
    return command


def declared_seconds(command: bytes) -> float:
    """Return the nominal duration of a command."""
    _, (seconds, *_) = msgpack.unpackb(command)
    return float(seconds)
