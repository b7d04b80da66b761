"""The configuration store as a Python program sees it: plain values in, plain values out.

Owns which bytes stand for which value; what is sent and how answers are read is the edge
configuration's client. It guards that every answer says at which revision of the store it holds, so
that whoever lists and then watches from there misses nothing. It knows no event loop.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Protocol, cast

from statemachines.common.client import AgedClient, Level, MachineClient
from statemachines.common.errors import LeaseLost
from statemachines.common.requests import age_of, names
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
    decode_value,
    get_query,
    json_value,
)
from statemachines.edge_config.format import BYTES, JSON, TEXT
from statemachines.edge_config.inheritance import read_effective

_BYTES = (bytes, bytearray, memoryview)


@dataclass(frozen=True, slots=True)
class Entry:
    """A key as it was at a revision of the store.

    Attributes:
        key: The key.
        value: What was put: a document as of JSON, a str or bytes. None if the key is absent.
        revision: The store's revision that this was read at.
        age: Of a read with ``max_age``: it reflects everything that was acknowledged so many
            seconds before the answer came, or later.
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
        """Return whether the key exists, whatever its value is."""
        return self.changed != 0


@dataclass(frozen=True, slots=True)
class Listing:
    """Keys in order, all as they were at ``revision``. Watch from there, and nothing is missed.

    ``age`` is as in ``Entry``, counted to when the first of them came.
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
    """One change of one key.

    Attributes:
        key: The key.
        value: Its new value; None if it was deleted.
        deleted: Whether it was deleted.
        revision: The store's revision that the change made. All changes of a transaction share it:
            to go on later without a gap, watch ``after`` the one before the last that you saw.
    """

    key: str
    value: Any
    deleted: bool
    revision: int


@dataclass(frozen=True, slots=True)
class Attempt:
    """What came of a change that had a condition.

    Attributes:
        succeeded: Whether the condition held, and all was changed. If not, nothing was.
        revision: The store's revision: that of the change, or the present one.
        entries: If it did not succeed: the keys of the condition as they are. Else empty.
    """

    succeeded: bool
    revision: int
    entries: tuple[Entry, ...]

    def __bool__(self) -> bool:
        """Return ``succeeded``."""
        return self.succeeded


class Leased(Protocol):
    """What keys can hang on."""

    @property
    def lease(self) -> int:
        """The number of its lease."""


class ConfigStore:
    """The configuration store of a cluster.

    A value is whatever JSON can say, or bytes. Keys are paths like ``site-7/fps``.

    Every method raises ``RequestInvalid`` for what no store would take, before anything is sent,
    and otherwise what the client raises: refused, or unknown.

    Args:
        client: The connection.
        machine: The name under which the cluster hosts the store.
    """

    def __init__(self, client: MachineClient, machine: str = "config") -> None:
        self._client = client
        self._machine = machine
        self._store = EdgeConfigClient(client, machine)

    async def put(self, key: str, value: object, *, lease: Leased | None = None) -> PutResult:
        """Write a value; the answer has the ``revision`` that this made.

        Args:
            key: The key.
            value: Its value.
            lease: The key is deleted when this is over: a lease, or a lock that is held.

        Raises:
            LeaseLost: ``lease`` is over.
        """
        data, content_type = stored(value)
        if lease is None:
            return await self._store.put(key, data, content_type)
        with _lost_leases():
            return await self._store.put(key, data, content_type, _number(lease))

    async def get(
        self, key: str, *, level: Level = "linearizable", max_age: float | None = None
    ) -> Entry:
        """Read one key; an absent one has the value None and ``changed`` 0.

        Args:
            key: The key.
            level: How fresh it must be, as for ``Client.read``.
            max_age: How old it may be instead, in seconds, as for ``Client.read``.
        """
        # Not through ``_store``: what that makes of an answer costs as much as the read itself.
        query = get_query(key)
        if max_age is None:
            answer = await self._client.query(self._machine, query, level)
        else:
            client = cast(AgedClient, self._client)
            answer = await client.query(self._machine, query, level, max_age)
        revision, data, content_type, changed = decode_value(answer[1])
        value = None if data is None else plain(data, content_type)
        return Entry(key, value, changed, revision, age_of(answer))

    async def delete(self, key: str) -> DeleteResult:
        """Delete a key; the answer says whether it was there, and the store's ``revision``."""
        return await self._store.delete(key)

    async def list(
        self, prefix: str = "", *, level: Level = "linearizable", max_age: float | None = None
    ) -> Listing:
        """Read every key that begins with ``prefix``, all at one revision.

        Args:
            prefix: End it with a slash to keep to a subtree.
            level: How fresh it must be, as for ``Client.read``.
            max_age: How old it may be instead, in seconds, as for ``Client.read``.
        """
        items = self._store.items(prefix, level=level, max_age=max_age)
        found = [item async for item in items]
        revision = items.revision
        return Listing(
            tuple(_entry(item.key, item, revision) for item in found), revision, items.age
        )

    async def effective(
        self, device: str, *, level: Level = "linearizable", max_age: float | None = None
    ) -> dict[str, Entry]:
        """Read the settings of a device by their names: its own, and those that it inherits.

        Its own are the keys below its path, such as ``eu/site-7/cam-3/fps``. A setting that it
        lacks comes from ``defaults`` of the nearest level above that has it:
        ``eu/site-7/defaults/fps``, ``eu/defaults/fps``, ``defaults/fps``. The key of each entry
        says where it came from.

        Args:
            device: Its path.
            level: How fresh they must be, as for ``Client.read``. All are of one revision.
            max_age: How old they may be instead, in seconds, as for ``Client.read``.
        """
        revision, found = await read_effective(self._store, device, level, max_age)
        return {name: _entry(item.key, item, revision) for name, item in found.items()}

    async def compare_and_set(self, key: str, changed: int, value: object) -> Attempt:
        """Write a value if nobody has changed the key since it was read.

        Args:
            key: The key.
            changed: Its ``changed`` when it was read; 0 if it must be absent.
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
        """Change several keys at one revision, if nobody has changed those it depends on.

        Args:
            unchanged: By key its ``changed`` when it was read; 0 if it must be absent. May be
                empty, and may name keys that are not written.
            put: Values to write, by key.
            delete: Keys to delete.
            lease: What is written is deleted when this is over, as for ``put``.

        Raises:
            LeaseLost: ``lease`` is over.
        """
        conditions = [Condition(key, "revision", "==", at) for key, at in unchanged.items()]
        number = _number(lease)
        writes = [Put(key, *stored(value), lease=number) for key, value in (put or {}).items()]
        then: list[Operation] = [*writes, *map(Delete, names(delete))]
        otherwise = [Get(key) for key in unchanged]
        with _lost_leases():
            result = await self._store.transaction(conditions, then, otherwise)
        if result.succeeded:
            return Attempt(True, result.revision, ())
        found = zip(unchanged, result.results, strict=True)
        entries = [
            _entry(key, item if isinstance(item, KeyValue) else None, result.revision)
            for key, item in found
        ]
        return Attempt(False, result.revision, tuple(entries))

    def watch(self, prefix: str = "", *, after: int | None = None) -> Changes:
        """Iterate over the changes of keys that begin with ``prefix``, in order, for ever.

        Args:
            prefix: End it with a slash to keep to a subtree.
            after: The revision of the store that is already known, such as that of a listing; None
                begins with the next change.
        """
        return Changes(self._store.watch(prefix, after=after))


class Changes:
    """The changes of a watch. Leave the loop whenever you like: nothing needs to be closed.

    Iterating raises ``RevisionCompacted`` if changes were forgotten before they could be told: list
    again, and go on from there.
    """

    def __init__(self, events: WatchEvents) -> None:
        self._events = events

    def __aiter__(self) -> Changes:
        return self

    async def __anext__(self) -> Change:
        return _change(await anext(self._events))


# --- which bytes stand for which value ------------------------------------------------------------


def stored(value: object) -> tuple[bytes, str]:
    """Return a value's bytes and content type: text as the command line writes it."""
    if isinstance(value, _BYTES):
        return bytes(value), BYTES
    if isinstance(value, str):
        try:
            return value.encode(), TEXT
        except UnicodeEncodeError as error:
            raise RequestInvalid(f"the text cannot be written in UTF-8: {error}") from None
    return json_value(value), JSON


def plain(data: bytes, content_type: str) -> Any:
    """Return what ``stored`` was given; the bytes if another client wrote something else."""
    try:
        if content_type == JSON:
            return json.loads(data)
        return data.decode() if content_type == TEXT else data
    except ValueError:
        return data


def _number(leased: Leased | float | None) -> int:
    if isinstance(leased, int | float):
        raise TypeError(f"lease is what `client.lease(SECONDS)` or a lock gives, not {leased!r}")
    return 0 if leased is None else leased.lease


@contextmanager
def _lost_leases() -> Iterator[None]:
    try:
        yield
    except LeaseEnded as error:
        raise LeaseLost(str(error)) from error


def _entry(key: str, item: KeyValue | None, revision: int, age: float | None = None) -> Entry:
    if item is None:
        return Entry(key, None, 0, revision, age)
    return Entry(key, plain(item.value, item.content_type), item.mod_revision, revision, age)


def _change(event: Event) -> Change:
    value = None if event.value is None else plain(event.value, event.content_type)
    return Change(event.key, value, event.type == "delete", event.revision)
