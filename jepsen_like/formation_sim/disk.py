"""A node's directory in memory, which can crash before, during and after each durable write."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

from paxos.cluster import FILE_NAME, ClusterFile, parse
from paxos.core.ids import NodeId
from paxos.storage.base import Identity

CLUSTER_FILE_PATH = Path("data", FILE_NAME)


class Crash(Exception):
    """The node's process died."""


@dataclass(slots=True)
class Log:
    """A node's log.

    Attributes:
        identity: Its owner, or None if its creation was interrupted.
        length: The length of the prefix of the cluster's history that it has.
        is_corrupt: Whether opening it fails.
    """

    identity: Identity | None = None
    length: int = 0
    is_corrupt: bool = False


class Disk:
    """Implements ``paxos.formation.files.NodeFileSystem``.

    Args:
        mounted_at: The step at which it was put in place.
        on_crash_point: Called at each crash point with its name. It may raise ``Crash``.

    Attributes:
        cluster_ids: The ID of every cluster that it was ever bound to.
    """

    def __init__(self, mounted_at: int, on_crash_point: Callable[[str], None]) -> None:
        self.mounted_at = mounted_at
        self._on_crash_point = on_crash_point
        self.texts: dict[str, str] = {}
        self.logs: dict[str, Log] = {}
        self.cluster_ids: set[str] = set()

    def names(self) -> list[str]:
        """See ``NodeFileSystem``."""
        return sorted([*self.texts, *self.logs])

    def exists(self, name: str) -> bool:
        """See ``NodeFileSystem``."""
        directory, _, child = name.partition("/")
        if child:
            return directory in self.logs and self.logs[directory].identity is not None
        return name in self.texts or name in self.logs

    def read(self, name: str) -> str:
        """See ``NodeFileSystem``."""
        return self.texts[name]

    def load(self) -> ClusterFile:
        """See ``NodeFileSystem``."""
        return _parse(self.texts[FILE_NAME])

    def write(self, name: str, text: str) -> None:
        """See ``NodeFileSystem``."""
        with self._durable_write(f"writing {name}"):
            self.texts[name] = text

    def rename(self, old: str, new: str) -> None:
        """See ``NodeFileSystem``."""
        with self._durable_write(f"renaming {old if old in self.texts else 'a log'}"):
            if old in self.texts:
                self.texts[new] = self.texts.pop(old)
            else:
                self.logs[new] = self.logs.pop(old)

    def remove(self, name: str) -> None:
        """See ``NodeFileSystem``."""
        with self._durable_write(f"removing {name if name in self.texts else 'a log'}"):
            del (self.texts if name in self.texts else self.logs)[name]

    def create_log(self, file: ClusterFile, node: NodeId) -> None:
        """See ``NodeFileSystem``."""
        with self._durable_write("creating a log"):
            log = self.logs[file.node(node).data] = Log()
            self._on_crash_point("while creating a log")
            log.identity = file.identity(node)

    @contextmanager
    def _durable_write(self, operation: str) -> Iterator[None]:
        self._on_crash_point(f"before {operation}")
        yield
        self._on_crash_point(f"after {operation}")


@lru_cache(maxsize=64)
def _parse(text: str) -> ClusterFile:
    return parse(text, CLUSTER_FILE_PATH)
