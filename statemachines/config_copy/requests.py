"""Encoding and decoding of the requests that synchronize an edge's copy with its cluster.

The argument ``number`` is the format in which the edge replicates: 1, or 3 for a complete copy.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from statemachines.common.requests import (
    AnswerInvalid,
    expect_list,
    expect_row,
    request,
    unpack_response,
)
from statemachines.config_copy import machine as copy
from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import FORMAT
from statemachines.edge_config.paging import ITEM_OVERHEAD_BYTES
from statemachines.edge_config.request_formats import unfiltered_query

PART_BYTES_MAX = 512 * 1024
"""The size limit of the items in one ``STAGE_PART`` command. A larger item is sent alone."""

_MACHINE_LABEL = "edge configuration"
Item = tuple[Any, ...]
"""One version of a key: key, value, content type and metadata (see ``edge_config.format``)."""


class CopyPosition(NamedTuple):
    """The position of a copy: its cluster ID (``cluster_id``), key prefixes and revision."""

    cluster_id: str
    scope: tuple[str, ...]
    revision: int


class CopyStatus(NamedTuple):
    """The state of a copy: its position, and its number of pending writes."""

    position: CopyPosition
    pending_count: int


def changes_since_query(
    scope: Sequence[str], after: int, format_id: int = FORMAT, skip: int = 0
) -> bytes:
    """Build a query for all changes in ``scope`` after ``after``, except the first ``skip``."""
    return request(format_id, fmt.CHANGES_SINCE, tuple(scope), after, *((skip,) if skip else ()))


def deleted_keys_query(scope: Sequence[str], after: int, format_id: int) -> bytes:
    """Build a query for the keys in ``scope`` that were deleted after revision ``after``."""
    return request(format_id, fmt.DELETED_KEYS, tuple(scope), after)


def decode_deleted_keys(data: bytes) -> tuple[str, ...] | None:
    """Return the deleted keys, or None if the source does not know them all."""
    (keys,) = unpack_response(data, 1, FORMAT, _MACHINE_LABEL)
    return None if keys is None else expect_list(keys)


def decode_changes(data: bytes) -> tuple[int, list[Item]]:
    """Return the last revision that the response covers, and the changes."""
    through, items = unpack_response(data, 2, FORMAT, _MACHINE_LABEL)
    return through, list(expect_list(items))


def decode_changes_part(data: bytes) -> tuple[int, list[Item], int]:
    """Like ``decode_changes``, but add the next ``skip``, which is 0 at the end of a revision."""
    try:
        return *decode_changes(data), 0
    except AnswerInvalid:
        through, items, skip = unpack_response(data, 3, FORMAT, _MACHINE_LABEL)
        return through, list(expect_list(items)), skip


def item_query(key: str, revision: int | None, format_id: int) -> bytes:
    """Build a query for the version of a key at ``revision``."""
    return request(format_id, fmt.GET, key, revision)


def decode_item(data: bytes) -> tuple[int, Item | None]:
    """Return the revision of the read, and the version if the key exists."""
    revision, item = unpack_response(data, 2, FORMAT, _MACHINE_LABEL)
    return revision, None if item is None else expect_list(item)


def status_query() -> bytes:
    """Build a query for the state of a copy."""
    return request(FORMAT, copy.EDGE_STATUS)


def decode_status(data: bytes) -> CopyStatus:
    """Decode the response to ``status_query``."""
    cluster_id, scope, revision, pending_count = unpack_response(data, 4, FORMAT, _MACHINE_LABEL)
    return CopyStatus(CopyPosition(cluster_id, scope, revision), pending_count)


class KeyInfo(NamedTuple):
    """A key, with the revision of its last change and the size of its value."""

    key: str
    revision: int
    size: int


def key_info_query(
    prefix: str, start: str, limit: int, revision: int | None, format_id: int = FORMAT
) -> bytes:
    """Build a query that lists the keys with ``prefix`` from ``start`` on, at ``revision``."""
    return request(format_id, fmt.LIST_KEYS, prefix, start, limit, revision)


def decode_key_infos(data: bytes) -> tuple[int, list[KeyInfo], str | None]:
    """Return the revision, the keys, and the start of the next page (None after the last)."""
    revision, names, start = unpack_response(data, 3, FORMAT, _MACHINE_LABEL)
    return revision, [KeyInfo(*expect_row(name, 3)) for name in expect_list(names)], start


def digest_query(
    prefix: str, start: str, stop: str | None, revision: int | None, format_id: int = FORMAT
) -> bytes:
    """Build a query for a digest of the keys with ``prefix`` in [start, stop), at ``revision``."""
    return request(format_id, fmt.DIGEST, prefix, start, stop, revision)


def decode_digest(data: bytes) -> tuple[int, bytes, str | None]:
    """Return the revision, the digest, and the start of the next page (None after the last)."""
    revision, digest, stop = unpack_response(data, 3, FORMAT, _MACHINE_LABEL)
    return revision, digest, stop


def outbox_head_query() -> bytes:
    """Build a watch for the oldest pending write."""
    return request(FORMAT, copy.OUTBOX_HEAD)


def decode_outbox_head(data: bytes) -> tuple[Any, ...]:
    """Return the fields of ``paxos.edge.pending_writes.PendingWrite``."""
    return unpack_response(data, 7, FORMAT, _MACHINE_LABEL)


def outbox_page_query(after: int, bytes_max: int) -> bytes:
    """Build a query for the pending writes after number ``after``; see ``Outbox.page``."""
    return request(FORMAT, copy.OUTBOX_HEAD, after, bytes_max)


def decode_outbox_page(data: bytes) -> list[tuple[Any, ...]]:
    """Return the fields of each write, as ``decode_outbox_head`` does."""
    (writes,) = unpack_response(data, 1, FORMAT, _MACHINE_LABEL)
    return [expect_row(write, 7) for write in expect_list(writes)]


def record_outcome_command(
    number: int, revision: int | None, last_upload_marker: bytes | None
) -> bytes:
    """Build a command that records the outcome of an upload.

    ``revision`` is None if the cluster did not apply the write as written.
    """
    return request(FORMAT, copy.RECORD_OUTCOME, number, revision, last_upload_marker)


def apply_changes_command(
    position: CopyPosition, through: int, items: Sequence[Item], format_id: int = FORMAT
) -> bytes:
    """Build a command that applies all changes after ``position.revision``, up to ``through``."""
    return _encode_update(format_id, copy.APPLY_CHANGES, *position, through, tuple(items))


def apply_changes_commands(
    position: CopyPosition, through: int, items: Sequence[Item], format_id: int
) -> Iterator[bytes]:
    """Like ``apply_changes_command``, for any size. Only the last command changes the copy."""
    if len(items) <= copy.PART_ITEMS_MAX:
        command = apply_changes_command(position, through, items, format_id)
        if len(command) <= copy.UPLOAD_BYTES_MAX:
            yield command
            return
    parts = yield from _staging_commands(items)
    yield _encode_update(format_id, copy.APPLY_PARTS, *position, through, parts)


def confirm_complete_command(position: CopyPosition) -> bytes:
    """Build a command that marks the copy as complete from its current ``position`` on."""
    return request(FORMAT, copy.CONFIRM_COMPLETE, *position)


def switch_state_commands(
    target: CopyPosition, items: Iterable[Item], mode: int, format_id: int = FORMAT
) -> Iterator[bytes]:
    """Yield the commands that switch a copy to a new state atomically.

    Args:
        target: The new position.
        items: The keys that differ between the copy and the new state. A value of None deletes the
            key.
        mode: ``UPDATE``, ``REPLACE`` or ``MODE_REPAIR`` from ``statemachines.config_copy.machine``.
        format_id: The format in which the items were read.
    """
    parts = yield from _staging_commands(items)
    yield _encode_update(format_id, copy.SWITCH_STATE, *target, parts, mode)


def _encode_update(format_id: int, kind: int, *fields: object) -> bytes:
    return (request if format_id == FORMAT else unfiltered_query)(FORMAT, kind, *fields)


def _staging_commands(items: Iterable[Item]) -> Generator[bytes, None, int]:
    """Yield the commands that stage ``items``, and return their number."""
    parts = 0
    for part in _split_parts(items):
        yield request(FORMAT, copy.STAGE_PART, parts, part)
        parts += 1
    return parts


def _split_parts(items: Iterable[Item]) -> Iterator[tuple[Item, ...]]:
    """Split items into parts. There is always a part 0, which discards earlier staged parts."""
    part: list[Item] = []
    size = 0
    for item in items:
        length = ITEM_OVERHEAD_BYTES + len(item[0].encode()) + len(item[1] or b"") + len(item[2])
        if len(part) == copy.PART_ITEMS_MAX or (part and size + length > PART_BYTES_MAX):
            yield tuple(part)
            part, size = [], 0
        part.append(item)
        size += length
    yield tuple(part)
