"""A store in memory, with faults, for tests and the simulator."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from hashlib import blake2b


class MemoryStore:
    """A ``Store`` in a dictionary.

    Attributes:
        objects: The contents of the files, by their full keys.
        requests: The number of requests, by "GET", "LIST", "PUT" and "DELETE".
        before: Called with the kind and the key of each request. It may raise.
        after: The same, once a write has taken effect. By raising, it loses the response.
        has_conditional_puts: If False, ``swap_record`` ignores the version.
    """

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.requests: Counter[str] = Counter()
        self.before: Callable[[str, str], object] = lambda _kind, _key: None
        self.after: Callable[[str, str], object] = lambda _kind, _key: None
        self.has_conditional_puts = True
        self._root = ""

    def below(self, directory: str) -> MemoryStore:
        """Return the store of a directory. It shares the files and counts, but not later faults."""
        store = copy(self)
        store._root = f"{self._root}{directory}/"
        return store

    def _request(self, kind: str, key: str) -> str:
        self.requests[kind] += 1
        self.before(kind, key)
        return self._root + key

    def directories(self) -> list[str]:
        """See ``Store``."""
        return sorted({key.partition("/")[0] for key, _ in self.keys("") if "/" in key})

    def keys(self, prefix: str, after: str = "") -> Iterator[tuple[str, int]]:
        """See ``Store``."""
        start = self._request("LIST", prefix and f"{prefix}/")
        found = [(k, len(data)) for k, data in self.objects.items() if k.startswith(start)]
        return ((k[len(self._root) :], size) for k, size in found if k > self._root + after)

    def read(self, key: str) -> Iterator[bytes]:
        """See ``Store``."""
        if (found := self.read_record(key)) is None:
            raise FileNotFoundError(key)
        yield found[0]

    def write(self, key: str, chunks: Iterable[bytes]) -> None:
        """See ``Store``."""
        self.objects[self._request("PUT", key)] = b"".join(chunks)
        self.after("PUT", key)

    def delete(self, keys: Sequence[str]) -> None:
        """See ``Store``."""
        for key in keys:
            self.objects.pop(self._request("DELETE", key), None)
            self.after("DELETE", key)

    def read_record(self, key: str) -> tuple[bytes, str] | None:
        """See ``Store``."""
        data = self.objects.get(self._request("GET", key))
        return None if data is None else (data, _version(data))

    def swap_record(self, key: str, data: bytes, version: str | None) -> bool:
        """See ``Store``."""
        old = self.objects.get(path := self._request("PUT", key))
        if self.has_conditional_puts and version != (None if old is None else _version(old)):
            return False
        self.objects[path] = data
        self.after("PUT", key)
        return True


def _version(data: bytes) -> str:
    return blake2b(data, digest_size=8).hexdigest()
