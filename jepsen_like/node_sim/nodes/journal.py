"""The state machine of the simulation: lists that only grow, so a result shows its whole past."""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterable

from paxos.core.state_machine import Stamp

MACHINE_NAME = "journal"

KEYS = ("a", "b", "c")

_BALLAST_CHUNK_BYTES = 64 * 1024


def encode_append(key: str, number: int, padding: bytes) -> bytes:
    """Return the command that appends a number to a list. Its result is the list's length."""
    return b"%s %d %s" % (key.encode(), number, padding)


class Journal:
    """A list of numbers for each key. A query is a key, and its result is that list in JSON.

    Args:
        ballast_bytes: Added to every snapshot.

    Attributes:
        checksums: For each slot and position that this instance has applied, a checksum of all
            commands up to there. A callback would make a node fingerprint the whole simulation.
    """

    def __init__(self, ballast_bytes: int) -> None:
        self.checksums: dict[tuple[int, int], int] = {}
        self._ballast_bytes = ballast_bytes
        self._lists: dict[str, list[int]] = {key: [] for key in KEYS}
        self._checksum = 0

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """See ``StateMachine``."""
        key, number, _ = command.split(b" ", 2)
        numbers = self._lists[key.decode()]
        numbers.append(int(number))
        self._checksum = zlib.crc32(command, self._checksum)
        self.checksums[at.slot, at.position] = self._checksum
        return b"%d" % len(numbers)

    def query(self, query: bytes) -> bytes:
        """See ``StateMachine``."""
        return json.dumps(self._lists[query.decode()]).encode()

    def snapshot(self) -> Iterable[bytes]:
        """See ``StateMachine``."""
        chunks = [json.dumps([self._lists, self._checksum]).encode()]
        for start in range(0, self._ballast_bytes, _BALLAST_CHUNK_BYTES):
            chunks.append(b"x" * min(_BALLAST_CHUNK_BYTES, self._ballast_bytes - start))
        return chunks

    def restore(self, chunks: Iterable[bytes]) -> None:
        """See ``StateMachine``."""
        state, *_ = chunks
        self._lists, self._checksum = json.loads(state)
