"""The consumer's side of a change feed: cursors, batches of changes, and their iterators."""

from __future__ import annotations

from base64 import b64decode, urlsafe_b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, Self, cast
from zlib import crc32

from paxos.core.errors import PaxosError
from paxos.core.state_machine import CommandFailed
from paxos.errors import ClusterReplaced, RequestInvalid
from statemachines.common.requests import AnswerInvalid
from statemachines.typed.feed.protocol import (
    CHANGES,
    FEED_REQUEST,
    LOST,
    PART,
    PENDING,
    Position,
    Progress,
    parse_position,
)
from statemachines.typed.machine import Machine
from statemachines.typed.store.layout import StateField
from statemachines.typed.values.encoding import from_bytes, to_bytes

_CHECKSUM_BYTES = 4


class CursorLost(PaxosError):
    """The changes after a cursor are gone, or it is not in this cluster's history.

    Nothing was skipped. Start again with ``after=None``, which yields a ``reset`` and a new copy.

    The causes are:

    - The consumer is further behind than the ``feed_bytes`` of ``Machine`` reach.
    - The cluster was restored to a slot before the cursor. An earlier cursor continues, and gets
      what ``skip_numbers`` has changed.
    - Data was purged. Earlier changes leave the disk at once, and memory after a minute. A consumer
      that has read them by then keeps its place.
    - The machine is of a subclass of ``Machine``. Its snapshots omit the changes, because a
      subclass may have its own format. So a replica that restarts has only those since its
      snapshot.
    - A replica could not record a change. It logs a warning and drops its buffer. The command is
      not affected.
    """


class Change[K, V](NamedTuple):
    """One change of a field of the state.

    Attributes:
        kind: ``put`` or ``delete`` for what a command or timer has done. ``reset`` voids all that
            the consumer has of the field. ``copy`` rows follow it, and may repeat a key.
        field: The field's name in the state class.
        key: The key in a dictionary. None for any other field, and for ``reset``.
        value: The whole new value, in the classes of ``version``. None for ``delete`` and
            ``reset``.
        version: The version of the state machine.
        commit: The slot, and a number that the changes of one command or timer share. None for
            ``reset`` and ``copy``.
        calendar: The slot's ``at.calendar``, in microseconds, if there is a ``commit``.
    """

    kind: Literal["put", "delete", "copy", "reset"]
    field: str
    key: K
    value: V
    version: int
    commit: tuple[int, int] | None = None
    calendar: int | None = None


@dataclass(frozen=True, slots=True)
class ChangeBatch[S]:
    """The changes of whole slots. Store them and ``cursor`` in one transaction.

    Attributes:
        changes: The changes in order. It is empty if only the cursor has advanced.
        cursor: The position after them, for ``after=``.
        is_complete: Whether no item remains to be copied. The consumer then has exactly the state
            at ``slot``.
        slot: The slot of the cursor.
    """

    changes: list[Change[Any, Any]]
    cursor: str
    is_complete: bool
    slot: int
    _fields: frozenset[str] = field(repr=False)

    def of[K, V](self, select: Callable[[S], Mapping[K, V]]) -> list[Change[K, V]]:
        """Return a dictionary's changes with static types, as in ``of(lambda s: s.orders)``.

        Raises:
            RequestInvalid: The function does not return a field that this consumer follows.
        """
        name: object = select(cast(S, _FieldNames()))
        if type(name) is not str or name not in self._fields:
            raise _unknown_field_error(name, self._fields)
        return [each for each in self.changes if each.field == name]


class _FieldNames:
    """Stands for a state, and gives each attribute's name as its value."""

    def __getattr__(self, name: str) -> str:
        return name


class _Cursor(NamedTuple):
    """A position, the state machine that it belongs to, and the version in force there."""

    machine: str
    version: int
    position: Position

    def encode(self) -> str:
        data = to_bytes(self)
        return urlsafe_b64encode(crc32(data).to_bytes(_CHECKSUM_BYTES) + data).decode()

    @classmethod
    def decode(cls, text: object) -> Self:
        if not isinstance(text, str):
            raise TypeError(f"after= takes the cursor of a batch or None, not {text!r}")
        error = RequestInvalid(
            f"malformed cursor {text[:40]!r}: pass batch.cursor unchanged and in full, or None to"
            " start with a copy"
        )
        try:
            raw = b64decode(text, b"-_", validate=True)
            checksum, data = raw[:_CHECKSUM_BYTES], raw[_CHECKSUM_BYTES:]
            machine, version, plain = from_bytes(data)
            position = parse_position(plain)
        except ValueError, TypeError, CommandFailed:
            raise error from None
        if int.from_bytes(checksum) != crc32(data) or type(version) is not int or not position.mark:
            raise error
        return cls(machine, version, position)


class FeedReader[S]:
    """Builds the requests of one consumer and decodes the responses, without I/O.

    An error leaves it at the last batch, so the consumer can go on.

    Attributes:
        can_wait: Whether the next request is a watch. Otherwise it is a linearizable read.
    """

    def __init__(
        self, name: str, machine: Machine[S], fields: Sequence[str] | None, after: str | None
    ) -> None:
        self._attributes = _select_fields(machine, fields)
        self._machine = machine
        self._cursor = _Cursor(name, 0, Position("", None, ()))
        if after is not None:
            self._cursor = _Cursor.decode(after)
            if self._cursor.machine != name:
                raise RequestInvalid(
                    f"the cursor belongs to the state machine {self._cursor.machine!r}, not to"
                    f" {name!r}: keep one cursor for each feed"
                )
        known = {each.name: each for each in self._cursor.position.fields}
        self._new_fields = [each for each in self._attributes if each not in known]
        progress = tuple(known.get(each, Progress(each)) for each in self._attributes)
        self._cursor = self._cursor._replace(
            position=self._cursor.position._replace(fields=progress)
        )
        self.can_wait = False
        self._parts, self._parts_key = bytearray(), b""

    def request(self) -> bytes:
        """Return the next request."""
        if self._parts:
            return to_bytes((FEED_REQUEST, (PART, self._parts_key, len(self._parts))))
        return to_bytes((FEED_REQUEST, (CHANGES, *self._cursor.position)))

    def take(self, data: bytes) -> ChangeBatch[S] | None:
        """Decode the response to ``request``. Return None if another request must follow."""
        was_watch, self.can_wait = self.can_wait, False
        try:
            kind, *response = from_bytes(data)
            if kind == PART:
                self._parts_key, size, part = response
                self._parts += part
                if len(self._parts) < size:
                    return None
                data, self._parts = bytes(self._parts), bytearray()
                return self.take(data) if part else None
            if kind == PENDING:
                self.can_wait = True
                return None
            if kind != LOST:
                return self._decode_batch(*response)
        except AnswerInvalid:
            raise
        except (TypeError, ValueError, LookupError) as error:
            raise AnswerInvalid(
                f"cannot decode the change feed of {self._cursor.machine!r}: {error}. Give the"
                " consumer the classes that the replicas run"
            ) from error
        if was_watch:  # any replica may serve a watch, and one that lags behind lacks the mark too
            return None
        raise CursorLost(f"the cursor is lost: {response[0]}. Start again with after=None")

    def _decode_batch(
        self, cluster: str, mark: Any, latest_version: int, gaps: Any, slots: Any, pages: Any
    ) -> ChangeBatch[S]:
        name, version, position = self._cursor
        if position.mark is None:
            version = latest_version
        progress = {each.name: each for each in position.fields}
        fields = self._find_fields(version)
        changes = self._resets(dict.fromkeys((*self._new_fields, *gaps)), version)
        for slot, calendar, data in slots:
            for number, commit in enumerate(from_bytes(data) if data else ()):
                if type(commit) is not dict:
                    rows = [row for row in commit if row[0] not in gaps] if gaps else commit
                    changes += _decode_commit(rows, fields, version, (slot, number), calendar)
                    continue
                fields = self._find_fields(version := commit["version"])
                if commit["needs_copy"]:
                    # The pages continue the copy that this switch has voided.
                    progress, pages = {each: Progress(each) for each in progress}, None
                    changes += self._resets(progress, version)
        for plain, data in pages or ():
            progress[plain[0]] = Progress(*plain)
            if rows := from_bytes(data):
                changes += _decode_page(rows, fields[plain[0]], version)
        self._cursor = _Cursor(name, version, Position(cluster, mark, tuple(progress.values())))
        self._new_fields = []
        self.can_wait = is_complete = all(each.unread == 0 for each in progress.values())
        names = frozenset(self._attributes.values())
        return ChangeBatch(changes, self._cursor.encode(), is_complete, mark[0], names)

    def _resets(self, names: Iterable[str], version: int) -> list[Change[Any, Any]]:
        return [Change("reset", self._attributes[each], None, None, version) for each in names]

    def _find_fields(self, version: int) -> dict[str, StateField]:
        """Return the followed fields that a version has, under the consumer's names for them."""
        machine = self._machine
        if not machine.oldest_version <= version <= machine.machine_version:
            raise AnswerInvalid(
                f"the change feed of {self._cursor.machine!r} is at version {version}, and this"
                f" program has the versions {machine.oldest_version} to {machine.machine_version}:"
                " deploy consumers before replicas, and keep the old classes until they catch up"
            )
        return {
            name: (each.by_item or each)._replace(attribute=self._attributes[name])
            for name, each in machine._generations.find(version).layout.fields.items()
            if name in self._attributes
        }


def _select_fields(machine: object, fields: Sequence[str] | None) -> dict[str, str]:
    """Return the attributes of the followed fields, by wire name."""
    if not isinstance(machine, Machine):
        hint = ": call it" if callable(machine) else ""
        raise TypeError(f"a change feed needs a typed.Machine, not {machine!r}{hint}")
    offered = machine._feed_fields
    if not offered:
        raise RequestInvalid(f"{machine!r} has no change feed: give it feed=[...]")
    if fields is None:
        return offered
    if isinstance(fields, str) or not fields:
        raise TypeError(f"fields= takes a list of at least one field name, not {fields!r}")
    for each in fields:
        if each not in offered.values():
            raise _unknown_field_error(each, offered.values())
    return {name: attribute for name, attribute in offered.items() if attribute in fields}


def _unknown_field_error(name: object, known: Iterable[str]) -> RequestInvalid:
    return RequestInvalid(
        f"{name!r} is not a field of this feed, which has: {', '.join(sorted(known))}"
    )


def _decode_commit(
    rows: Any, fields: dict[str, StateField], version: int, commit: tuple[int, int], calendar: int
) -> Iterator[Change[Any, Any]]:
    for name, key, *stored in rows:
        if (each := fields.get(name)) is None:
            continue
        if each.kind not in (None, list) and each.key_form.load:
            key = each.key_form.unpack(key)
        if stored:
            value = _decode_value(each, stored[0])
            yield Change("put", each.attribute, key, value, version, commit, calendar)
        else:
            yield Change("delete", each.attribute, key, None, version, commit, calendar)


def _decode_page(rows: Any, of: StateField, version: int) -> list[Change[Any, Any]]:
    keys, stored = zip(*rows, strict=True)
    if of.kind in (None, list):
        return [Change("copy", of.attribute, None, _decode_value(of, stored[0]), version)]
    items = zip(
        map(of.key_form.unpack, keys) if of.key_form.load else keys,
        of.value_form.load_all(stored),
        strict=True,
    )
    return [Change("copy", of.attribute, key, value, version) for key, value in items]


def _decode_value(of: StateField, stored: Any) -> Any:
    return (
        list(of.value_form.load_all(stored)) if of.kind is list else of.value_form.value_of(stored)
    )


type Send = Callable[[bytes, bool], Any]
"""Sends a request as a watch or as a linearizable read, and returns the response's data."""


class AsyncBatches[S]:
    """The iterator of ``Client.changes``. It needs no closing, and can go on after an error."""

    def __init__(self, reader: FeedReader[S], send: Send) -> None:
        self._reader, self._send = reader, send

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ChangeBatch[S]:
        reader, batch = self._reader, None
        while batch is None:
            try:
                batch = reader.take(await self._send(reader.request(), reader.can_wait))
            except ClusterReplaced:  # the cursor shows whether anything was lost
                continue
        return batch


class Batches[S]:
    """The same for ``BlockingClient.changes``."""

    def __init__(self, reader: FeedReader[S], send: Send) -> None:
        self._reader, self._send = reader, send

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> ChangeBatch[S]:
        reader, batch = self._reader, None
        while batch is None:
            try:
                batch = reader.take(self._send(reader.request(), reader.can_wait))
            except ClusterReplaced:  # the cursor shows whether anything was lost
                continue
        return batch
