"""A minimal key-value state machine, for measuring the log alone.

A command is a one-byte key length, the key and the value. Its result is empty. A query is a key,
and returns the value, or empty bytes if the key is missing.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from paxos.core.state_machine import Stamp

MACHINE = "minimal"
"""The state machine's name in benchmark clusters."""

CHUNK_BYTES = 64 * 1024
_LENGTH_BYTES = 4


class MinimalStore:
    """The state machine: a dictionary."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}

    def apply(self, command: bytes, _at: Stamp) -> bytes:
        """Put a value."""
        end = 1 + command[0]
        self._values[command[1:end]] = command[end:]
        return b""

    def query(self, query: bytes) -> bytes:
        """Get a value."""
        return self._values.get(query, b"")

    def snapshot(self) -> Iterator[bytes]:
        """Return length-prefixed commands that rebuild the state."""
        return _chunks(dict(self._values))

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Run the commands of a snapshot."""
        self._values = {}
        for chunk in chunks:
            at = 0
            while at < len(chunk):
                begin = at + _LENGTH_BYTES
                at = begin + int.from_bytes(chunk[at:begin], "big")
                key_end = begin + 1 + chunk[begin]
                self._values[chunk[begin + 1 : key_end]] = chunk[key_end:at]


def put(key: bytes, value: bytes) -> bytes:
    """Return the command that puts ``value``."""
    return bytes((len(key),)) + key + value


def _chunks(values: dict[bytes, bytes]) -> Iterator[bytes]:
    chunk = bytearray()
    for key, value in values.items():
        command = put(key, value)
        chunk += len(command).to_bytes(_LENGTH_BYTES, "big") + command
        if len(chunk) >= CHUNK_BYTES:
            yield bytes(chunk)
            chunk.clear()
    if chunk:
        yield bytes(chunk)
