"""A state machine whose answers have the size that the caller asks for."""

from __future__ import annotations

from collections.abc import Iterable

from paxos.core.state_machine import CommandFailed, Stamp

MB = 1_000_000


class Sized:
    """Answers ``b"N"`` with N bytes, and refuses ``b"-N"`` with a text of N bytes."""

    def __init__(self) -> None:
        self.applied = 0
        self.answered = 0

    def apply(self, command: bytes, at: Stamp) -> bytes:
        self.applied += 1
        return self.query(command)

    def query(self, query: bytes) -> bytes:
        self.answered += 1
        size = int(query)
        if size < 0:
            raise CommandFailed("too bad: ".ljust(-size, "x"))
        return bytes(size)

    def watch(self, query: bytes) -> bytes:
        return self.query(query)

    def snapshot(self) -> Iterable[bytes]:
        return [b"%d" % self.applied]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.applied = int(b"".join(chunks))
