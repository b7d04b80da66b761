"""The requests and responses of a change feed, as plain data.

A *mark* is a slot and a digest of all results through it and of the schema in force. A replica
continues only from a mark that it has itself, so no consumer continues in another history. A
request is one of::

    CHANGES, cluster ID, mark or nil, a ``Progress`` for each field
    PART, hash, offset

A response is one of::

    CHANGES, cluster ID, mark, version, gaps, slots, pages or nil
    PART, hash, size, bytes        a part of a large response; no bytes if the replica lacks it
    LOST, reason
    PENDING                        the feed has not started; a watch waits for that

The mark of a response is the consumer's new position, and the version is the one in force. Each
slot is (number, calendar time, encoded commits). A commit is a ``Switch`` as a dictionary, or rows:
(field, key, value) for a put, and (field, key) for a deletion. Each page is (progress, encoded keys
and values). A field that is no dictionary has the key nil.

The gaps are fields that the consumer has yet to copy, and that the replica has not recorded since
the request's mark. The consumer resets them and ignores their rows, or it could keep a put whose
deletion is missing.

Fields have their wire names, and values their stored form.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple, TypedDict

from paxos.core.state_machine import CommandFailed

FEED_REQUEST: Final = "\0feed"

CHANGES: Final = 1
PART: Final = 2
LOST: Final = 3
PENDING: Final = 4

type Mark = tuple[int, bytes]


class Switch(TypedDict):
    """A change of the version or of the state's schema. Later rows are in the new classes."""

    version: int
    needs_copy: bool


class Progress(NamedTuple):
    """How far a consumer has copied a field.

    Attributes:
        name: The field.
        unread: None before the first page. Then every item that the consumer lacks is among the
            first ``unread`` of the dictionary, so 0 means that the copy is complete.
        slot: The slot as of which those positions count.
    """

    name: str
    unread: int | None = None
    slot: int = 0


class Position(NamedTuple):
    """Everything that a replica needs to know about a consumer."""

    cluster: str
    mark: Mark | None
    fields: tuple[Progress, ...]


def parse_position(plain: Any) -> Position:
    """Return the position in a request or cursor, or raise ``CommandFailed``."""
    match plain:
        case (str(cluster), None | (int(), bytes()) as mark, tuple(fields)) if fields:
            return Position(cluster, mark, tuple(map(_parse_progress, fields)))
    raise malformed_request()


def _parse_progress(plain: Any) -> Progress:
    match plain:
        case (str(name), None | int() as unread, int(slot)) if (unread or 0) >= 0:
            return Progress(name, unread, slot)
    raise malformed_request()


def malformed_request() -> CommandFailed:
    """Return the error for a request that ``Client.changes`` cannot have sent."""
    return CommandFailed("malformed request of a change feed")
