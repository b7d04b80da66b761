"""What is asked of a configuration to follow it, and of a copy to bring it there. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from statemachines.common.requests import answer_fields, answer_list, answer_row, request
from statemachines.config_copy import machine as copy
from statemachines.edge_config import format as form
from statemachines.edge_config.format import FORMAT

PART_BYTES_MAX = 512 * 1024
"""Values in one command, unless a single one is longer."""

_MACHINE = "edge configuration"
Item = tuple[Any, ...]
"""A key as one change left it: key, value, content type, and what else ``edge_config_format``
says."""


class About(NamedTuple):
    """What a copy is of: which cluster, which prefixes, through which revision."""

    life: str
    scope: tuple[str, ...]
    revision: int


class Copy(NamedTuple):
    """A copy: what it is of, and how many writes wait."""

    about: About
    waiting: int


def since_query(scope: Sequence[str], after: int) -> bytes:
    """Ask for all changes in scope after a revision."""
    return request(FORMAT, form.SINCE, tuple(scope), after)


def decode_since(data: bytes) -> tuple[int, list[Item]]:
    """Return through which revision the changes are told, and the changes."""
    through, items = answer_fields(data, 2, FORMAT, _MACHINE)
    return through, list(answer_list(items))


def about_query() -> bytes:
    """Ask a copy what it is of."""
    return request(FORMAT, copy.ABOUT)


def decode_about(data: bytes) -> Copy:
    """Read the answer to ``about_query``."""
    life, scope, revision, waiting = answer_fields(data, 4, FORMAT, _MACHINE)
    return Copy(About(life, scope, revision), waiting)


class Name(NamedTuple):
    """A key, with the revision of its last change and the size of its value."""

    key: str
    revision: int
    size: int


def names_query(prefix: str, start: str, limit: int, revision: int | None) -> bytes:
    """Ask for the names, as of a revision, of keys from ``start`` on that begin with ``prefix``."""
    return request(FORMAT, form.NAMES, prefix, start, limit, revision)


def decode_names(data: bytes) -> tuple[int, list[Name], str | None]:
    """Return the revision, the names, and where the next begin, if there are more."""
    revision, names, start = answer_fields(data, 3, FORMAT, _MACHINE)
    return revision, [Name(*answer_row(name, 3)) for name in answer_list(names)], start


def digest_query(prefix: str, start: str, stop: str | None, revision: int | None) -> bytes:
    """Ask for a digest, as of a revision, of keys in [start, stop) that begin with ``prefix``."""
    return request(FORMAT, form.DIGEST, prefix, start, stop, revision)


def decode_digest(data: bytes) -> tuple[int, bytes, str | None]:
    """Return the revision, the digest, and where it ends if it is not of all the keys."""
    revision, digest, stop = answer_fields(data, 3, FORMAT, _MACHINE)
    return revision, digest, stop


def head_query() -> bytes:
    """Watch for the first write that waits."""
    return request(FORMAT, copy.HEAD)


def decode_head(data: bytes) -> tuple[Any, ...]:
    """Return the fields of ``paxos.edge.uploader.Head``."""
    return answer_fields(data, 7, FORMAT, _MACHINE)


def judge_command(number: int, revision: int | None, before: bytes | None) -> bytes:
    """Tell a copy what became of a write: it stands at a revision, or (None) does not."""
    return request(FORMAT, copy.JUDGE, number, revision, before)


def take_command(of: About, through: int, items: Sequence[Item]) -> bytes:
    """Tell a copy all changes after its revision and through another."""
    return request(FORMAT, copy.TAKE, *of, through, tuple(items))


def switch_commands(to: About, items: Iterable[Item], how: int) -> Iterator[bytes]:
    """Bring a copy to a later state in one step, whatever lies between.

    Args:
        to: The state.
        items: Keys that differ; those with the value None are gone.
        how: GOES_ON, ANEW or CORRECTS of ``statemachines.config_copy.machine``.
    """
    parts = 0
    for part in _parts(items):
        yield request(FORMAT, copy.PART, parts, part)
        parts += 1
    yield request(FORMAT, copy.SWITCH, *to, parts, how)


def _parts(items: Iterable[Item]) -> Iterator[tuple[Item, ...]]:
    """Cut items into commands of bounded size; at least one, which begins the count anew."""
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
