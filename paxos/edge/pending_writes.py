"""An edge's pending writes, and the transactions that upload several of them in one round trip.

In a batch, each write has its own transaction, which requires that the site's mark names the
previous write as applied. The cluster therefore applies a prefix of the batch, even if transactions
are lost, delayed or reordered. This module does no I/O; see ``paxos.edge.uploader``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from statemachines.config_copy.requests import Item
from statemachines.edge_config.client import (
    Condition,
    Delete,
    Put,
    RequestInvalid,
    transaction_command,
)
from statemachines.edge_config.format import PENDING_REVISION_BASE
from statemachines.edge_config.keys import VerbatimKey

OUTCOME_APPLIED, OUTCOME_RESOLVED, OUTCOME_CONFLICTED = b"w", b"o", b"a"
"""The outcome byte of a mark: applied as written, changed by a rule, or saved as a conflict."""


class PendingWrite(NamedTuple):
    """A pending write; see ``statemachines.config_copy.outbox.OutboxWrite``."""

    number: int
    digest: bytes
    time: int
    changes: tuple[Item, ...]
    is_blind: bool
    base_revisions: tuple[tuple[str, int | None], ...]
    previous_marker: bytes | None

    @property
    def idempotency_key(self) -> bytes:
        """The key that identifies this write in the cluster: its hash (``digest``) and its number.

        Neither is unique by itself. Equal writes in one batch have the same hash, and copies of a
        data directory reuse numbers.
        """
        return self.digest + self.number.to_bytes(8)

    @property
    def follows_equal_0_3_0_write(self) -> bool:
        """Whether release 0.3.0 uploaded an identical write just before this one.

        The condition on the mark then cannot detect a repeated upload.
        """
        return idempotency_key_of(self.previous_marker) == self.digest

    def operations(self) -> list[Put | Delete]:
        """Return the write's changes as transaction operations."""
        return [
            Delete(key) if value is None else Put(VerbatimKey(key), value, content_type)
            for key, value, content_type in self.changes
        ]


class ProcessedWrite(NamedTuple):
    """A write that the cluster has processed, and the mark that it set at ``revision``."""

    write: PendingWrite
    marker: bytes
    revision: int


def idempotency_key_of(marker: bytes | None) -> bytes | None:
    """Return the idempotency key in a value of the site's mark."""
    return None if marker is None else marker[:-1]


def build_batch(writes: Sequence[PendingWrite], marker_key: str, bytes_max: int) -> list[bytes]:
    """Return the transactions for the longest prefix of ``writes`` that can be sent together.

    The batch ends with the write that reaches ``bytes_max``. It is empty if the first write cannot
    be applied as written.
    """
    commands: list[bytes] = []
    previous_marker = writes[0].previous_marker
    values: dict[str, bytes | None] = {}  # as the batch has written them so far
    for write in writes:
        conditions = _base_conditions(write, values)
        if conditions is None or write.follows_equal_0_3_0_write:
            break
        marker = write.idempotency_key + OUTCOME_APPLIED
        try:
            command = transaction_command(
                [Condition(marker_key, "value", "==", previous_marker), *conditions],
                [*write.operations(), Put(marker_key, marker)],
            )
        except RequestInvalid:
            break  # the uploader saves it as a conflict once it is the oldest write
        commands.append(command)
        bytes_max -= len(command)
        if bytes_max <= 0:
            break
        previous_marker = marker
        values.update((key, value) for key, value, _ in write.changes)
    return commands


def _base_conditions(
    write: PendingWrite, values: Mapping[str, bytes | None]
) -> list[Condition] | None:
    """Return the conditions that detect a conflict, or None if the write cannot join the batch.

    The revision of an earlier write of the batch is not known yet. A blind write requires that
    write's value instead. A conditional write must notice even a change to an equal value, so it
    waits for the next batch.
    """
    conditions = []
    for key, base in write.base_revisions:
        if base is None:
            return None
        if base < PENDING_REVISION_BASE:
            conditions.append(Condition(key, "revision", "==", base))
        elif key in values and (write.is_blind or values[key] is None):
            conditions.append(Condition(key, "value", "==", values[key]))
        else:
            return None
    return conditions
