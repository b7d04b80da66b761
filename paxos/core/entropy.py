"""The random bytes in a batch, and the generator that commands draw from.

From ``FEATURE_BATCH_ENTROPY`` on, the leader starts every batch with an item of random bytes. They
are replicated like the commands, so every replica and every replay derives the same values from
them. No response contains them, so a client cannot compute those values.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import shake_256
from random import Random
from struct import Struct
from typing import Any

from paxos.core.config import FEATURE_BATCH_ENTROPY

ENTROPY_BYTES = 16

ENTROPY_PREFIX = b"\xd8\x00"
"""The header of the item, which is a msgpack extension. No other item of a batch starts with it."""

ENTROPY_ITEM_BYTES = len(ENTROPY_PREFIX) + ENTROPY_BYTES

_POOL_STRUCT = Struct(f"{ENTROPY_BYTES}s" * 256)
_FLOAT_BITS = 53


def read_entropy(batch: bytes) -> bytes:
    """Return the item of random bytes that a batch starts with, or empty if it has none."""
    return batch[:ENTROPY_ITEM_BYTES] if batch.startswith(ENTROPY_PREFIX) else b""


def infer_decoding_level(batch: bytes) -> int:
    """Return a feature level that decodes a logged batch as the level of its slot does.

    This serves readers that have a value without its configuration, such as a search of the log.
    """
    return FEATURE_BATCH_ENTROPY if read_entropy(batch) else FEATURE_BATCH_ENTROPY - 1


class EntropyPool:
    """A leader's supply of random bytes. It fetches them in bulk, to spare writes a system call.

    Args:
        random_bytes: Returns the given number of random bytes, like ``os.urandom``.
    """

    def __init__(self, random_bytes: Callable[[int], bytes]) -> None:
        self._random_bytes = random_bytes
        self._unused: list[bytes] = []

    def take(self) -> bytes:
        """Return the item for a new batch."""
        if not self._unused:
            self._unused = list(_POOL_STRUCT.unpack(self._random_bytes(_POOL_STRUCT.size)))
        return ENTROPY_PREFIX + self._unused.pop()


class HashRandom(Random):
    """A generator whose numbers reveal neither each other nor its key. Logs replay with them.

    Each draw hashes the key and a counter. In contrast, a few hundred outputs of the standard
    Mersenne Twister determine all others. A call of ``seed`` switches to that standard sequence,
    because its caller expects the numbers of ``Random(a)``.
    """

    def __init__(self, key: bytes = b"") -> None:
        # The base class would call ``seed``, which fills a state that is rarely needed.
        self.gauss_next = None
        self._key = key  # empty after ``seed``
        self._draws = 0

    def getrandbits(self, k: int, /) -> int:
        """Return an integer with ``k`` random bits."""
        if not self._key or k < 0:  # the base class rejects a negative number
            return super().getrandbits(k)
        self._draws += 1
        data = shake_256(self._key + self._draws.to_bytes(8)).digest((k + 7) // 8)
        return int.from_bytes(data) >> (-k % 8)

    def random(self) -> float:
        """Return a number from 0.0 up to, but not including, 1.0."""
        return self.getrandbits(_FLOAT_BITS) / 2**_FLOAT_BITS if self._key else super().random()

    def seed(self, a: Any = None, version: int = 2) -> None:
        """Continue like ``Random(a)``."""
        self._key = b""
        super().seed(a, version)

    def getstate(self) -> tuple[Any, ...]:
        """Return the state for ``setstate``, and so for ``copy.copy``."""
        return (self._key, self._draws, self.gauss_next) if self._key else super().getstate()

    def setstate(self, state: tuple[Any, ...]) -> None:
        """Continue from a state of this class or of ``Random``."""
        if isinstance(state[0], bytes):
            self._key, self._draws, self.gauss_next = state
        else:
            self._key = b""
            super().setstate(state)
