"""A node's directory in memory, which can crash before, during and after each durable write."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import lru_cache
from pathlib import Path

from jepsen_like.outcome import Violation
from paxos.cluster import FILE_NAME, ClusterFile, parse
from paxos.core.config import Configuration
from paxos.core.ids import NodeId
from paxos.formation.directory import HOME_FILE
from paxos.formation.messages import Home, decode_home
from paxos.storage.base import Identity

CLUSTER_FILE_PATH = Path("data", FILE_NAME)


class Crash(Exception):
    """The node's process died."""


@dataclass(slots=True, eq=False)
class Log:
    """A node's log.

    Attributes:
        identity: Its owner, or None if its creation was interrupted.
        length: The length of the prefix of the cluster's history that it has.
        configuration: A configuration that it has, once it was opened.
        is_corrupt: Whether opening it fails.
        is_copy: Whether an operator copied it.
        has_new_files: Whether its files were copied or moved, and no operator has confirmed that.
        texts: The files next to it.
    """

    identity: Identity | None = None
    length: int = 0
    configuration: Configuration | None = None
    is_corrupt: bool = False
    is_copy: bool = False
    has_new_files: bool = False
    texts: dict[str, str] = field(default_factory=dict)

    @property
    def home(self) -> Home:
        """What its home file says. The URL is empty if it has none."""
        return decode_home(self.texts[HOME_FILE]) if HOME_FILE in self.texts else Home("")


@dataclass(slots=True, eq=False)
class Disk:
    """The contents of a directory.

    Attributes:
        cluster_ids: The ID of every cluster that it was ever bound to.
        is_copy: Whether an operator copied it from the directory of a bound node.
        has_used_tls: Whether a process has listened with TLS on it.
        copies: How often it was copied on the way here.
    """

    texts: dict[str, str] = field(default_factory=dict)
    logs: dict[str, Log] = field(default_factory=dict)
    cluster_ids: set[str] = field(default_factory=set)
    is_copy: bool = False
    has_used_tls: bool = False
    copies: int = 0

    def copy(self, *, is_snapshot: bool = False) -> Disk:
        """Return a copy, as ``cp -r`` makes it, or a volume snapshot, which keeps the file IDs."""
        logs = {
            name: replace(log, texts=dict(log.texts), is_copy=True, has_new_files=not is_snapshot)
            for name, log in self.logs.items()
        }
        ids = self.cluster_ids
        return Disk(
            dict(self.texts), logs, set(ids), bool(ids), copies=self.copies + (not is_snapshot)
        )


class Mount:
    """Implements ``paxos.formation.files.NodeFileSystem`` for whichever disk is at a path.

    Args:
        get_disk: Returns the disk that is mounted now.
        on_crash_point: Called at each crash point with its name. It may raise ``Crash``.
    """

    def __init__(self, get_disk: Callable[[], Disk], on_crash_point: Callable[[str], None]) -> None:
        self._get_disk = get_disk
        self._locked_disk = get_disk()
        self._on_crash_point = on_crash_point

    def is_in_place(self) -> bool:
        """See ``NodeFileSystem``."""
        return self._get_disk() is self._locked_disk

    def names(self) -> list[str]:
        """See ``NodeFileSystem``."""
        disk = self._get_disk()
        return sorted([*disk.texts, *disk.logs])

    def exists(self, name: str) -> bool:
        """See ``NodeFileSystem``."""
        disk = self._get_disk()
        directory, _, child = name.partition("/")
        if not child:
            return name in disk.texts or name in disk.logs
        log = disk.logs.get(directory, Log())
        return log.identity is not None if child == "identity" else child in log.texts

    def read(self, name: str) -> str:
        """See ``NodeFileSystem``."""
        texts, key = self._find(name)
        return texts[key]

    def load(self) -> ClusterFile:
        """See ``NodeFileSystem``."""
        return _parse(self.read(FILE_NAME))

    def write(self, name: str, text: str) -> None:
        """See ``NodeFileSystem``."""
        texts, key = self._find(name)
        with self._durable_write(f"writing {key}"):
            texts[key] = text

    def write_with_id(self, name: str, make_text: Callable[[str], str]) -> None:
        """See ``NodeFileSystem``."""
        self.write(name, make_text(self.file_id(name)))

    def file_id(self, name: str) -> str:
        """See ``NodeFileSystem``."""
        return f"copy {self._get_disk().copies}"

    def rename(self, old: str, new: str) -> None:
        """See ``NodeFileSystem``."""
        disk = self._get_disk()
        with self._durable_write(f"renaming {old if old in disk.texts else 'a log'}"):
            if old in disk.texts:
                disk.texts[new] = disk.texts.pop(old)
            else:
                self._delete_log(new)
                disk.logs[new] = disk.logs.pop(old)

    def remove(self, name: str) -> None:
        """See ``NodeFileSystem``."""
        texts, key = self._find(name)
        with self._durable_write(f"removing {key if key in texts else 'a log'}"):
            if texts.pop(key, None) is None:
                self._delete_log(name)

    def create_log(self, file: ClusterFile, node: NodeId, name: str) -> None:
        """See ``NodeFileSystem``."""
        with self._durable_write("creating a log"):
            self._delete_log(name)
            log = self._get_disk().logs[name] = Log()
            self._on_crash_point("while creating a log")
            log.identity = file.identity(node)

    def read_configuration(self, file: ClusterFile, node: NodeId) -> Configuration:
        """See ``NodeFileSystem``."""
        log = self._get_disk().logs[file.node(node).data]
        return log.configuration or file.configurations().latest

    def is_file_copy(self, file: ClusterFile, node: NodeId) -> bool:
        """See ``NodeFileSystem``."""
        return self._get_disk().logs[file.node(node).data].has_new_files

    def describe_damage(self, file: ClusterFile, node: NodeId) -> str:
        """See ``NodeFileSystem``. No rule depends on this text."""
        return ""

    def _find(self, name: str) -> tuple[dict[str, str], str]:
        disk = self._get_disk()
        directory, _, child = name.partition("/")
        return (disk.logs[directory].texts, child) if child else (disk.texts, name)

    def _delete_log(self, name: str) -> None:
        log = self._get_disk().logs.pop(name, None)
        if log is not None and log.length:
            raise Violation("no deleted log", f"{name} had {log.length} decisions")

    @contextmanager
    def _durable_write(self, operation: str) -> Iterator[None]:
        self._on_crash_point(f"before {operation}")
        yield
        self._on_crash_point(f"after {operation}")


@lru_cache(maxsize=64)
def _parse(text: str) -> ClusterFile:
    return parse(text, CLUSTER_FILE_PATH)
