"""The uploader, which applies an edge's pending writes to the cluster in order, exactly once.

Each upload is a transaction, and only one is in flight. The transaction also updates the site's
*mark*, an internal key in the edge's scope. The mark's value is the write's idempotency key,
followed by one byte for the outcome. The transaction succeeds only if the mark still identifies the
previous write, and each key is still at the revision that the write was based on. After a lost,
delayed or duplicated message, the mark's history shows whether the write was processed.

If a key was modified in the meantime, a conflict rule decides. A second transaction with the same
condition on the mark then applies the rule's result, or saves the site's values as a conflict.

A write that the cluster can never accept is also saved as a conflict, so it does not block later
writes. ``paxos.edge.failures`` separates such errors from transient ones, which are raised.

The uploader does not reconnect. The follower runs the uploader while the cluster is reachable.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from paxos.edge.conflicts import Conflict, Rules, UploadResult, value_of
from paxos.edge.failures import RECOVERABLE_ERRORS, FailureCause, apply_locally, classify_error
from paxos.edge.saved_conflicts import build_conflict_puts, split_index, split_value
from paxos.logging.setup import NodeLog
from statemachines.common.client import MachineClient
from statemachines.config_copy.requests import (
    Item,
    decode_outbox_head,
    outbox_head_query,
    record_outcome_command,
)
from statemachines.edge_config.client import (
    Condition,
    Delete,
    EdgeConfigClient,
    Event,
    KeyValue,
    Put,
    TransactionResult,
)
from statemachines.edge_config.format import BYTES
from statemachines.edge_config.json_client import plain
from statemachines.edge_config.keys import VerbatimKey

OUTCOME_APPLIED, OUTCOME_RESOLVED, OUTCOME_CONFLICTED = b"w", b"o", b"a"
"""The outcome byte of a mark: applied as written, changed by a rule, or saved as a conflict."""


class PendingWrite(NamedTuple):
    """The oldest pending write; see ``statemachines.config_copy.outbox.Write``."""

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

    def operations(self) -> list[Put | Delete]:
        """Return the write's changes as transaction operations."""
        return [
            Delete(key) if value is None else Put(VerbatimKey(key), value, content_type)
            for key, value, content_type in self.changes
        ]


class Uploader:
    """Uploads the pending writes of one edge.

    Args:
        upstream: A client of the cluster.
        local: A client of the edge's local replica.
        machine: The state machine name of the configuration store, on both sides.
        prefix: The prefix of the edge's internal keys, which is within its scope.
        log: Logs conflicts.
        rules: Resolve conflicts.
        on_result: Called with each result before the edge records it on disk. Delivery is at least
            once: a crash can repeat a call, but cannot skip one.
    """

    def __init__(
        self,
        upstream: MachineClient,
        local: MachineClient,
        machine: str,
        prefix: str,
        log: NodeLog,
        rules: Rules,
        on_result: Callable[[UploadResult], object],
    ) -> None:
        self._upstream_store = EdgeConfigClient(upstream, machine)
        self._local_client = local
        self._machine = machine
        self._prefix = prefix
        self._marker_key = f"{prefix}mark"
        self._log = log
        self._rules = rules
        self._on_result = on_result

    async def send_next(self) -> None:
        """Wait for a pending write, and try to upload it."""
        _, data = await self._local_client.watch_once(self._machine, outbox_head_query())
        await self.send(PendingWrite(*decode_outbox_head(data)))

    async def send(self, write: PendingWrite) -> None:
        """Try to upload one write. If it remains pending, the next call continues with it."""
        try:
            if all(base is not None for _, base in write.base_revisions):
                conditions = [
                    Condition(key, "revision", "==", base) for key, base in write.base_revisions
                ]
                if await self._try_upload(write, conditions, write.operations(), OUTCOME_APPLIED):
                    return
            if write.is_blind and await self._resolve_conflicts(write):
                return
        except RECOVERABLE_ERRORS as error:
            # If the ACL denies all writes of the site, saving the conflict fails too, and the write
            # stays pending.
            if classify_error(error) not in (FailureCause.REJECTED, FailureCause.DENIED):
                raise
            self._log.warning("a write of this site was refused", why=str(error))
        await self._save_as_conflict(write)

    async def _save_as_conflict(self, write: PendingWrite) -> None:
        """Save a write as a conflict: in one transaction if possible, otherwise value by value."""
        index, values = build_conflict_puts(self._conflict_key(write), write.changes)
        if await self._try_save_conflict(write, [index, *values]):
            return
        for value in values:
            await self._save_value(write, value)
        if not await self._try_save_conflict(write, [index]):
            index, names = split_index(index)
            await self._save_value(write, names)
            await self._try_upload(write, [], [index], OUTCOME_CONFLICTED)

    async def _try_save_conflict(self, write: PendingWrite, puts: Sequence[Put]) -> bool:
        """Finish saving a conflict. Return False if the cluster rejects the transaction."""
        try:
            await self._try_upload(write, [], puts, OUTCOME_CONFLICTED)
        except RECOVERABLE_ERRORS as error:
            if classify_error(error) is not FailureCause.REJECTED:
                raise
            return False
        return True

    async def _save_value(self, write: PendingWrite, put: Put) -> None:
        """Save one value of a conflict, in as many parts as the cluster's limits require."""
        try:
            await self._run_transaction(write, [], [put])
        except RECOVERABLE_ERRORS as error:
            is_indivisible = len(put.value) <= 1 and put.content_type == BYTES
            if classify_error(error) is not FailureCause.REJECTED or is_indivisible:
                raise
            for half in split_value(put):
                await self._save_value(write, half)

    async def _run_transaction(
        self,
        write: PendingWrite,
        conditions: Sequence[Condition],
        operations: Sequence[Put | Delete],
    ) -> TransactionResult:
        """Run a transaction that has no effect once ``write`` has been processed."""
        marker_condition = Condition(self._marker_key, "value", "==", write.previous_marker)
        return await self._upstream_store.transaction([marker_condition, *conditions], operations)

    async def _resolve_conflicts(self, write: PendingWrite) -> bool:
        """Apply the conflict rules to the modified keys. Return whether they resolved the write."""
        base_revisions = dict(write.base_revisions)
        while True:
            operations: list[Put | Delete] = []
            conditions: list[Condition] = []
            for operation in write.operations():
                key = operation.key
                current = (await self._upstream_store.get(key)).item
                revision = 0 if current is None else current.mod_revision
                conditions.append(Condition(key, "revision", "==", revision))
                resolved_operation: Put | Delete | None = operation
                if base_revisions[key] != revision:
                    resolved_operation = self._rules.settle(
                        await self._build_conflict(write, operation, current)
                    )
                if resolved_operation is None:
                    return False
                operations.append(resolved_operation)
            outcome = OUTCOME_APPLIED if operations == write.operations() else OUTCOME_RESOLVED
            if await self._try_upload(write, conditions, operations, outcome):
                return True

    async def _build_conflict(
        self, write: PendingWrite, operation: Put | Delete, current: KeyValue | None
    ) -> Conflict:
        changed_at = None if current is None else current.time / 1e6
        if current is None:
            for event in await self._read_history(operation.key):
                changed_at = event.time / 1e6  # the last event is the deletion
        return Conflict(operation, _decode_value(current), write.time / 1e6, changed_at)

    async def _try_upload(
        self,
        write: PendingWrite,
        conditions: Sequence[Condition],
        operations: Sequence[Put | Delete],
        outcome: bytes,
    ) -> bool:
        """Run one upload transaction. Return False if it failed because a key was modified."""
        # If release 0.3.0 uploaded an identical write just before this one, the condition on the
        # mark cannot detect a repeated upload. Check the mark's history first.
        if _idempotency_key(
            write.previous_marker
        ) == write.digest and await self._check_marker_history(write):
            return True
        marker = write.idempotency_key + outcome
        result = await self._run_transaction(
            write, conditions, [*operations, Put(self._marker_key, marker)]
        )
        if result.succeeded:
            await self._record_outcome(write, marker, result.revision)
            return True
        return await self._check_marker_history(write)

    async def _check_marker_history(self, write: PendingWrite) -> bool:
        """Check the mark's history. Return True if the write was processed or the mark changed."""
        events = await self._read_history(self._marker_key)
        matches = [
            event for event in events if _idempotency_key(event.value) == write.idempotency_key
        ]
        if not matches and await self._was_uploaded_by_0_3_0(write, events):
            matches = events[-1:]
        if matches:
            assert matches[0].value is not None
            await self._record_outcome(write, matches[0].value, matches[0].revision)
            return True
        current_marker = events[-1].value if events else None
        if current_marker == write.previous_marker:
            return False  # the mark is intact, so a key was modified
        self._log.warning(
            "this site's mark was changed: its directory was copied, or the cluster restored"
        )
        await self._store_outcome(0, None, current_marker)
        return True

    async def _was_uploaded_by_0_3_0(self, write: PendingWrite, events: Sequence[Event]) -> bool:
        """Return whether the last change of the mark is an upload of ``write`` by release 0.3.0.

        That release used ``write.mark`` alone as the idempotency key, so a match may belong to an
        identical earlier write. That release also had at most one write in flight, so only the last
        event can be this upload. If the evidence is ambiguous, the result is False, so that the
        write goes through the conflict rules instead of being dropped.
        """
        base_revision = max((base or 0 for _, base in write.base_revisions), default=0)
        matches = [
            e
            for e in events
            if e.revision > base_revision and _idempotency_key(e.value) == write.digest
        ]
        if not matches or matches[-1] is not events[-1]:
            return False
        last = matches[-1]
        # The name of a saved conflict has the write's number.
        if last.value == write.digest + OUTCOME_CONFLICTED:
            return (await self._upstream_store.get(self._conflict_key(write))).item is not None
        # Each upload changes the mark once, so the mark's version is the number of the last upload.
        # The version is lower if earlier writes were skipped, but a single new match is unambiguous
        # even then.
        return last.version == write.number or (
            len(matches) == 1 and last.value != write.previous_marker
        )

    async def _read_history(self, key: str) -> list[Event]:
        events: list[Event] = []
        after: int | None = 0
        while after is not None:
            page = await self._upstream_store.history(key, after)
            events += page.events
            after = page.next_after
        return events

    async def _record_outcome(self, write: PendingWrite, marker: bytes, revision: int) -> None:
        """Report an upload's outcome to the callback, and then record it in the local replica.

        ``marker`` is the value that the upload wrote to the site's mark, at revision ``revision``.
        """
        site_values = {each.key: value_of(each) for each in write.operations()}
        if marker.endswith(OUTCOME_APPLIED):
            self._on_result(UploadResult(site_values, revision, {}))
            await self._store_outcome(write.number, revision, marker)
            return
        current = {
            key: _decode_value((await self._upstream_store.get(key)).item) for key in site_values
        }
        keys = ", ".join(site_values)
        if marker.endswith(OUTCOME_RESOLVED):
            self._log.info("a write came too late, and a rule settled it", keys=keys)
            self._on_result(UploadResult(site_values, revision, current))
        else:
            conflict_key = self._conflict_key(write)
            self._log.warning("a write of this site was put aside", keys=keys, kept_as=conflict_key)
            self._on_result(UploadResult(site_values, None, current, conflict_key))
        await self._store_outcome(write.number, None, marker)

    async def _store_outcome(
        self, number: int, revision: int | None, previous_marker: bytes | None
    ) -> None:
        await apply_locally(
            self._local_client,
            self._machine,
            record_outcome_command(number, revision, previous_marker),
        )

    def _conflict_key(self, write: PendingWrite) -> str:
        """Return the conflict's key. It includes a hash, since a cloned edge can reuse numbers."""
        return f"{self._prefix}conflicts/{write.number}-{write.digest.hex()[:8]}"


def _idempotency_key(marker: bytes | None) -> bytes | None:
    """Return the idempotency key in a value of the site's mark."""
    return None if marker is None else marker[:-1]


def _decode_value(item: KeyValue | None) -> Any:
    return None if item is None else plain(item.value, item.content_type)
