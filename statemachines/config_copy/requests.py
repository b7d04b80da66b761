"""Encoding and decoding of the requests that synchronize an edge's copy with its cluster."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from statemachines.common.requests import answer_fields, answer_list, answer_row, request
from statemachines.config_copy import machine as copy
from statemachines.edge_config import format as form
from statemachines.edge_config.format import FORMAT

PART_BYTES_MAX = 512 * 1024
"""The size limit of the items in one ``PART`` command. A larger item is sent alone."""

_MACHINE = "edge configuration"
Item = tuple[Any, ...]
"""One version of a key: key, value, content type and metadata (see ``edge_config.format``)."""


class About(NamedTuple):
    """The position of a copy: its cluster ID (``life``), key prefixes and revision."""

    life: str
    scope: tuple[str, ...]
    revision: int


class Copy(NamedTuple):
    """The state of a copy: its position, and its number of pending writes."""

    about: About
    waiting: int


def since_query(scope: Sequence[str], after: int) -> bytes:
    """Build a query for all changes in ``scope`` after the revision ``after``."""
    return request(FORMAT, form.SINCE, tuple(scope), after)


def decode_since(data: bytes) -> tuple[int, list[Item]]:
    """Return the last revision that the response covers, and the changes."""
    through, items = answer_fields(data, 2, FORMAT, _MACHINE)
    return through, list(answer_list(items))


def about_query() -> bytes:
    """Build a query for the state of a copy."""
    return request(FORMAT, copy.ABOUT)


def decode_about(data: bytes) -> Copy:
    """Decode the response to ``about_query``."""
    life, scope, revision, waiting = answer_fields(data, 4, FORMAT, _MACHINE)
    return Copy(About(life, scope, revision), waiting)


class Name(NamedTuple):
    """A key, with the revision of its last change and the size of its value."""

    key: str
    revision: int
    size: int


def names_query(prefix: str, start: str, limit: int, revision: int | None) -> bytes:
    """Build a query that lists the keys with ``prefix`` from ``start`` on, at ``revision``."""
    return request(FORMAT, form.NAMES, prefix, start, limit, revision)


def decode_names(data: bytes) -> tuple[int, list[Name], str | None]:
    """Return the revision, the keys, and the start of the next page (None after the last)."""
    revision, names, start = answer_fields(data, 3, FORMAT, _MACHINE)
    return revision, [Name(*answer_row(name, 3)) for name in answer_list(names)], start


def digest_query(prefix: str, start: str, stop: str | None, revision: int | None) -> bytes:
    """Build a query for a digest of the keys with ``prefix`` in [start, stop), at ``revision``."""
    return request(FORMAT, form.DIGEST, prefix, start, stop, revision)


def decode_digest(data: bytes) -> tuple[int, bytes, str | None]:
    """Return the revision, the digest, and the start of the next page (None after the last)."""
    revision, digest, stop = answer_fields(data, 3, FORMAT, _MACHINE)
    return revision, digest, stop


def head_query() -> bytes:
    """Build a watch for the oldest pending write."""
    return request(FORMAT, copy.HEAD)


def decode_head(data: bytes) -> tuple[Any, ...]:
    """Return the fields of ``paxos.edge.uploader.Head``."""
    return answer_fields(data, 7, FORMAT, _MACHINE)


def judge_command(number: int, revision: int | None, before: bytes | None) -> bytes:
    """Build a command that records the outcome of an upload.

    ``revision`` is None if the cluster did not apply the write as written.
    """
    return request(FORMAT, copy.JUDGE, number, revision, before)


def take_command(of: About, through: int, items: Sequence[Item]) -> bytes:
    """Build a command that applies all changes after ``of.revision``, up to ``through``."""
    return request(FORMAT, copy.TAKE, *of, through, tuple(items))


def switch_commands(to: About, items: Iterable[Item], how: int) -> Iterator[bytes]:
    """Yield the commands that switch a copy to a new state atomically.

    Args:
        to: The new position.
        items: The keys that differ between the copy and the new state. A value of None deletes the
            key.
        how: ``GOES_ON``, ``ANEW`` or ``CORRECTS`` from ``statemachines.config_copy.machine``.
    """
    parts = 0
    for part in _parts(items):
        yield request(FORMAT, copy.PART, parts, part)
        parts += 1
    yield request(FORMAT, copy.SWITCH, *to, parts, how)


def _parts(items: Iterable[Item]) -> Iterator[tuple[Item, ...]]:
    """Split items into parts. There is always a part 0, which discards earlier staged parts."""
    part: list[Item] = []
    size = 0
    for item in items:
        length = len(item[0]) + len(item[1] or b"")
        if len(part) == copy.PART_ITEMS_MAX or (part and size + length > PART_BYTES_MAX):
            yield tuple(part)
            part, size = [], 0
        part.append(item)
        size += length
    yield tuple(part)
