"""The high-level client of the configuration store (``client.config``), with Python values.

This module converts between Python values and stored bytes, and delegates requests to
``EdgeConfigClient``. Every result includes the store revision that it reflects, so a caller can
list keys and then watch from that revision without missing a change. It works with any event loop.
"""

from __future__ import annotations

import json
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Protocol, Self, cast

from paxos.core.state_machine import CommandFailed
from statemachines.common.client import BoundedStalenessClient, Level, MachineClient
from statemachines.common.errors import LeaseLost
from statemachines.common.requests import as_name_tuple, response_staleness_s
from statemachines.edge_config.client import (
    Condition,
    Delete,
    DeleteResult,
    EdgeConfigClient,
    Event,
    Get,
    KeyValue,
    LeaseEnded,
    Operation,
    Put,
    PutResult,
    RequestInvalid,
    WatchEvents,
    decode_failure,
    decode_value,
    get_query,
    json_value,
)
from statemachines.edge_config.format import BYTES, JSON, PENDING_REVISION_BASE, TEXT
from statemachines.edge_config.inheritance import read_effective_settings
from statemachines.edge_config.listing import read_listing

_BYTES_TYPES = (bytes, bytearray, memoryview)


@dataclass(frozen=True, slots=True)
class Entry:
    """A key and its value at one store revision. The entry is falsy if the key is missing.

    Attributes:
        key: The key.
        value: A JSON-compatible value, a string or bytes. None if the key does not exist.
        revision: The store revision at which the key was read.
        age: For a read with ``max_age``, an upper bound on the staleness, in seconds. The entry
            reflects every write acknowledged more than ``age`` seconds before the response arrived.
    """

    key: str
    value: Any
    changed: int
    revision: int
    age: float | None = None

    @property
    def mod_revision(self) -> int:
        """The revision of the key's last modification, or 0 if the key does not exist."""
        return self.changed

    def __bool__(self) -> bool:
        """Return whether the key exists, regardless of its value."""
        return self.changed != 0

    @property
    def pending(self) -> bool:
        """Whether this is a write that an edge has not uploaded yet."""
        return self.mod_revision >= PENDING_REVISION_BASE


@dataclass(frozen=True, slots=True)
class Listing:
    """Entries in key order, all read at ``revision``.

    A watch with ``after=revision`` misses no change.

    For a read with ``max_age``, ``age`` is an upper bound on the staleness in seconds, measured
    when the first page arrived.
    """

    entries: tuple[Entry, ...]
    revision: int
    age: float | None = None

    def __iter__(self) -> Iterator[Entry]:
        return iter(self.entries)

    def __len__(self) -> int:
        return len(self.entries)


@dataclass(frozen=True, slots=True)
class Change:
    """A watch event: one change to one key.

    Attributes:
        key: The key.
        value: The new value, or None if the key was deleted.
        deleted: Whether the key was deleted.
        revision: The store revision of the change. All changes of a transaction share one revision.
            To resume without a gap, watch with ``after=revision - 1``, which may repeat events.
    """

    key: str
    value: Any
    deleted: bool
    revision: int


@dataclass(frozen=True, slots=True)
class Attempt:
    """The result of a conditional write. The object is truthy if the write succeeded.

    Attributes:
        succeeded: Whether the condition held. If so, all changes were applied; otherwise none were.
            At an edge, this is provisional while the result is ``pending``.
        revision: The store revision of the write, or the current revision if the write failed.
        entries: After a failure, the current entries of the condition's keys. Otherwise empty.
    """

    succeeded: bool
    revision: int
    entries: tuple[Entry, ...]

    def __bool__(self) -> bool:
        """Return ``succeeded``."""
        return self.succeeded

    @property
    def pending(self) -> bool:
        """Whether an edge has queued the write. The cluster may still find a conflict."""
        return self.revision >= PENDING_REVISION_BASE


class Leased(Protocol):
    """An object with a lease that keys can be attached to, such as a lease or a held lock."""

    @property
    def lease(self) -> int:
        """The lease ID."""


class ConfigStore:
    """A client for the cluster's configuration store, a versioned (MVCC) key-value store.

    Keys are paths such as ``site-7/fps``. Values are bytes, or anything that JSON can represent.
    A new key may start with a slash, as is usual in etcd. A key that an etcd client has written can
    be read, deleted and conditionally overwritten whatever it contains.

    Invalid arguments raise ``RequestInvalid`` before anything is sent. Every method can also raise
    the client's errors, such as ``RequestRefused`` and ``OutcomeUnknown``.

    Args:
        client: The client to use.
        machine: The state machine name of the configuration store.
    """

    def __init__(self, client: MachineClient, machine: str = "config") -> None:
        self._client = client
        self._machine = machine
        self._store = EdgeConfigClient(client, machine)

    def __repr__(self) -> str:
        return f"<ConfigStore {self._machine!r} on {self._client!r}>"

    async def put(self, key: str, value: object, *, lease: Leased | None = None) -> PutResult:
        """Write a value. The result has the new store ``revision``.

        Args:
            key: The key.
            value: The value.
            lease: A lease or a held lock. The key is deleted when its lease ends.

        Raises:
            LeaseLost: The lease has already ended.
        """
        data, content_type = stored(value)
        if lease is None:
            return await self._store.put(key, data, content_type)
        with _translate_lease_errors():
            return await self._store.put(key, data, content_type, _lease_id(lease))

    async def get(
        self, key: str, *, level: Level = "linearizable", max_age: float | None = None
    ) -> Entry:
        """Read one key. For a missing key, ``value`` is None and ``mod_revision`` is 0.

        Args:
            key: The key.
            level: The consistency level; see ``Client.read``.
            max_age: The maximum staleness in seconds, instead of a level; see ``Client.read``.
        """
        # This bypasses ``_store``, whose result objects are too costly for this hot path.
        query = get_query(key)
        try:
            if max_age is None:
                response = await self._client.query(self._machine, query, level)
            else:
                client = cast(BoundedStalenessClient, self._client)
                response = await client.query(self._machine, query, level, max_age)
        except CommandFailed as failure:
            raise decode_failure(failure) from None
        revision, data, content_type, mod_revision = decode_value(response[1])
        value = None if data is None else plain(data, content_type)
        return Entry(key, value, mod_revision, revision, response_staleness_s(response))

    async def delete(self, key: str) -> DeleteResult:
        """Delete a key. The result has ``deleted`` (whether it existed) and the ``revision``."""
        return await self._store.delete(key)

    async def list(
        self, prefix: str = "", *, level: Level = "linearizable", max_age: float | None = None
    ) -> Listing:
        """Read all keys that start with ``prefix``, at a single revision.

        Args:
            prefix: The key prefix. End it with a slash to select a subtree.
            level: The consistency level; see ``Client.read``.
            max_age: The maximum staleness in seconds, instead of a level; see ``Client.read``.
        """
        listing = await read_listing(self._store, [prefix], level=level, max_age=max_age)
        entries = tuple(_to_entry(item.key, item, listing.revision) for item in listing.items)
        return Listing(entries, listing.revision, listing.age)

    async def effective(
        self, device: str, *, level: Level = "linearizable", max_age: float | None = None
    ) -> dict[str, Entry]:
        """Read a device's effective settings by name, including inherited defaults.

        A device's own settings are the keys below its path, such as ``eu/site-7/cam-3/fps``. A
        missing setting is inherited from the nearest ancestor's ``defaults``: first
        ``eu/site-7/defaults/fps``, then ``eu/defaults/fps``, then ``defaults/fps``. Each entry's
        ``key`` shows where the value came from. All entries are read at one revision.

        Args:
            device: The device's path.
            level: The consistency level; see ``Client.read``.
            max_age: The maximum staleness in seconds, instead of a level; see ``Client.read``.
        """
        revision, settings = await read_effective_settings(self._store, device, level, max_age)
        return {name: _to_entry(item.key, item, revision) for name, item in settings.items()}

    async def compare_and_set(self, key: str, changed: int, value: object) -> Attempt:
        """Write a value only if the key has not been modified since it was read.

        Args:
            key: The key.
            changed: The key's expected ``mod_revision``. 0 requires that the key does not exist.
            value: The new value.
        """
        return await self.transaction({key: changed}, put={key: value})

    async def transaction(
        self,
        unchanged: Mapping[str, int],
        *,
        put: Mapping[str, object] | None = None,
        delete: Sequence[str] = (),
        lease: Leased | None = None,
    ) -> Attempt:
        """Write and delete keys atomically, if the keys in ``unchanged`` have not been modified.

        Args:
            unchanged: The expected ``mod_revision`` of each key. 0 requires that the key does not
                exist. The mapping may be empty, and may include keys that are not written.
            put: The values to write, by key.
            delete: The keys to delete.
            lease: A lease to attach the written keys to, as in ``put``.

        Raises:
            LeaseLost: The lease has already ended.
        """
        conditions = [
            Condition(key, "revision", "==", revision) for key, revision in unchanged.items()
        ]
        lease_id = _lease_id(lease)
        writes = [Put(key, *stored(value), lease=lease_id) for key, value in (put or {}).items()]
        then: list[Operation] = [*writes, *map(Delete, as_name_tuple(delete))]
        otherwise = [Get(key) for key in unchanged]
        with _translate_lease_errors():
            result = await self._store.transaction(conditions, then, otherwise)
        if result.succeeded:
            return Attempt(True, result.revision, ())
        pairs = zip(unchanged, result.results, strict=True)
        entries = [
            _to_entry(key, item if isinstance(item, KeyValue) else None, result.revision)
            for key, item in pairs
        ]
        return Attempt(False, result.revision, tuple(entries))

    def watch(self, prefix: str = "", *, after: int | None = None) -> Changes:
        """Iterate indefinitely over changes to keys that start with ``prefix``, in order.

        In asyncio and trio, await the result before you ask another client to write::

            changes = await client.config.watch("site-7/")

        Args:
            prefix: The key prefix. End it with a slash to select a subtree.
            after: Report changes after this revision, such as that of a listing. None starts
                within one round trip: before the ``await`` returns, and before any later write of
                this client. The blocking client always waits for the start.
        """
        return Changes(self._store.watch(prefix, after=after))


class Changes:
    """An async iterator over the changes of a watch. It does not need to be closed.

    Iteration raises ``RevisionCompacted`` if changes were compacted before they were delivered. In
    that case, list the keys again and watch from the listing's revision.
    """

    def __init__(self, events: WatchEvents) -> None:
        self._events = events

    def __await__(self) -> Generator[Any, None, Self]:
        """Wait until the watch has started, and return it. It reports every later change."""
        _ = yield from self._events.__await__()
        return self

    def __aiter__(self) -> Changes:
        return self

    async def __anext__(self) -> Change:
        return _to_change(await anext(self._events))


# --- value encoding -------------------------------------------------------------------------------


def stored(value: object) -> tuple[bytes, str]:
    """Encode a value as bytes and a content type. Strings are plain text, as in the CLI."""
    if isinstance(value, _BYTES_TYPES):
        return bytes(value), BYTES
    if isinstance(value, str):
        try:
            return value.encode(), TEXT
        except UnicodeEncodeError as error:
            raise RequestInvalid(f"the text cannot be written in UTF-8: {error}") from None
    return json_value(value), JSON


def plain(data: bytes, content_type: str) -> Any:
    """Decode a value that ``stored`` encoded. Return the raw bytes if it cannot be decoded."""
    try:
        if content_type == JSON:
            return json.loads(data)
        return data.decode() if content_type == TEXT else data
    except ValueError:
        return data


def _lease_id(lease_holder: Leased | float | None) -> int:
    if isinstance(lease_holder, int | float):
        raise TypeError(f"lease must be `client.lease(SECONDS)` or a lock, not {lease_holder!r}")
    return 0 if lease_holder is None else lease_holder.lease


@contextmanager
def _translate_lease_errors() -> Iterator[None]:
    try:
        yield
    except LeaseEnded as error:
        raise LeaseLost(str(error)) from error


def _to_entry(key: str, item: KeyValue | None, revision: int) -> Entry:
    if item is None:
        return Entry(key, None, 0, revision)
    return Entry(key, plain(item.value, item.content_type), item.mod_revision, revision)


def _to_change(event: Event) -> Change:
    value = None if event.value is None else plain(event.value, event.content_type)
    return Change(event.key, value, event.type == "delete", event.revision)
