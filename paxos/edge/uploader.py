"""The uploader, which applies an edge's pending writes to the cluster in order, exactly once.

Each write is uploaded as a transaction, which also updates the site's *mark*, an internal key in
the edge's scope. The mark's value is the write's idempotency key, followed by one byte for the
outcome. The transaction succeeds only if the mark still identifies the previous write, and each key
is still at the revision that the write was based on. After a lost, delayed or duplicated message,
the mark's history shows whether the write was processed (see ``upload_recovery``).

One batch of transactions is in flight (see ``pending_writes``). The first write that fails stops
the rest, and is then uploaded alone.

If a key was modified in the meantime, a conflict rule decides. A second transaction with the same
condition on the mark then applies the rule's result, or saves the site's values as a conflict.

A write that the cluster can never accept is also saved as a conflict, so it does not block later
writes. ``paxos.edge.failures`` separates such errors from transient ones, which are raised.

The uploader does not reconnect. The follower runs the uploader while the cluster is reachable.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import trio

from paxos.client.client import Client
from paxos.core.client.events import Done
from paxos.core.state_machine import CommandFailed
from paxos.edge.batch_size import BYTES_MAX, BatchSize
from paxos.edge.conflicts import Conflict, Rules, UploadResult, value_of
from paxos.edge.failures import (
    RECOVERABLE_ERRORS,
    FailureCause,
    apply_all_locally,
    apply_locally,
    classify_error,
)
from paxos.edge.pending_writes import (
    OUTCOME_APPLIED,
    OUTCOME_CONFLICTED,
    OUTCOME_RESOLVED,
    PendingWrite,
    ProcessedWrite,
    build_batch,
    idempotency_key_of,
)
from paxos.edge.saved_conflicts import build_conflict_puts, split_index, split_value
from paxos.edge.upload_recovery import find_processed_writes, read_history, read_marker_history
from paxos.fleet.json_schema import SchemasUnavailable
from paxos.fleet.key_layout import SCHEMAS_KEY, is_setting_key
from paxos.fleet.validating_store import SchemaChecker
from paxos.logging.setup import NodeLog
from statemachines.common.requests import RequestInvalid
from statemachines.config_copy.requests import (
    decode_outbox_head,
    decode_outbox_page,
    outbox_head_query,
    outbox_page_query,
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
    decode_transaction,
)
from statemachines.edge_config.format import BYTES
from statemachines.edge_config.json_client import plain

_PERMANENT_CAUSES = (FailureCause.REJECTED, FailureCause.DENIED)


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
        clock: Returns the time in seconds, to measure the link's speed.
        may_write_schemas: Whether the schemas are in the edge's scope, and not just copied.
    """

    def __init__(
        self,
        upstream: Client,
        local: Client,
        machine: str,
        prefix: str,
        log: NodeLog,
        rules: Rules,
        on_result: Callable[[UploadResult], object],
        clock: Callable[[], float] = trio.current_time,
        *,
        may_write_schemas: bool = True,
    ) -> None:
        self._upstream_client = upstream
        self._upstream_store = EdgeConfigClient(upstream, machine)
        self._local_client = local
        self._schemas = SchemaChecker(upstream, machine)
        self._has_read_schemas = False  # on this connection
        self._may_write_schemas = may_write_schemas
        self._machine = machine
        self._prefix = prefix
        self._marker_key = f"{prefix}mark"
        self._log = log
        self._rules = rules
        self._on_result = on_result
        self._clock = clock
        self._batch_size = BatchSize()
        # After a connection or an error, one write goes first. It finds out whether the cluster has
        # applied a lost batch, whose revisions the later writes must be checked against.
        self._batch_size.shrink()

    async def send_next(self) -> None:
        """Wait for pending writes, and try to upload a batch of them."""
        _, data = await self._local_client.watch_once(self._machine, outbox_head_query())
        head = PendingWrite(*decode_outbox_head(data))
        bytes_max = self._batch_size.bytes_max
        # Only a complete batch earns a larger one. So the work that conflicts waste is proportional
        # to the writes that succeed, not to the backlog.
        self._batch_size.shrink()
        writes = [head, *await self._read_pending(head.number, bytes_max)]
        if not (writes := await self._take_valid(writes)):
            return
        commands = build_batch(writes, self._marker_key, bytes_max)
        started_at = self._clock()
        if len(commands) <= 1:
            is_complete = await self.send(head)
        else:
            is_complete = await self._send_batch(writes, commands)
        if is_complete:
            self._batch_size.record(sum(map(len, commands)), self._clock() - started_at)

    async def _take_valid(self, writes: list[PendingWrite]) -> list[PendingWrite]:
        """Return the writes before the first invalid one. Save the oldest as a conflict if it is.

        A program has validated its write against the edge's copy, which may have been weeks old.
        """
        if any(is_setting_key(key) for write in writes for key, *_ in write.changes):
            await self._update_schemas()
        for index, write in enumerate(writes):
            try:
                await self._validate(write.operations())
            except RequestInvalid as error:
                if not index:
                    self._log_refusal(error)
                    await self._save_as_conflict(write)
                return writes[:index]
        return writes

    async def _update_schemas(self) -> None:
        """Read the cluster's schemas once per connection, and whenever the copy has others."""
        store = EdgeConfigClient(self._local_client, self._machine)
        try:
            item = (await store.get(SCHEMAS_KEY, level="local")).item
        except CommandFailed:
            is_current = False  # the copy lacks them
        else:
            is_current = (0 if item is None else item.mod_revision) == self._schemas.revision
        if not (is_current and self._has_read_schemas):
            await self._schemas.reload()
            self._has_read_schemas = True

    async def _validate(self, operations: Sequence[Put | Delete]) -> None:
        """Raise ``RequestInvalid`` if the cluster must not get these operations."""
        for each in operations:
            if each.key.partition("/")[0] == SCHEMAS_KEY and not self._may_write_schemas:
                raise RequestInvalid(f"{each.key!r} is not in the scope of this edge")
        try:
            await self._schemas.validate([each for each in operations if isinstance(each, Put)])
        except SchemasUnavailable as error:
            raise CommandFailed(str(error)) from error  # the write waits, and the status says why

    def _log_refusal(self, error: Exception) -> None:
        self._log.warning("a write of this site was refused", code="write_rejected", why=str(error))

    async def _read_pending(self, after: int, bytes_max: int) -> list[PendingWrite]:
        query = outbox_page_query(after, bytes_max)
        _, data = await self._local_client.query(self._machine, query, "session")
        return [PendingWrite(*fields) for fields in decode_outbox_page(data)]

    async def _send_batch(self, writes: Sequence[PendingWrite], commands: Sequence[bytes]) -> bool:
        """Submit the transactions of the first ``writes``. Return whether all succeeded."""
        outcomes = await self._upstream_client.submit_many(self._machine, commands)
        applied: list[ProcessedWrite] = []
        for write, outcome in zip(writes, outcomes, strict=False):
            if not isinstance(outcome, Done) or not (result := decode_transaction(outcome.data)):
                break
            marker = write.idempotency_key + OUTCOME_APPLIED
            applied.append(ProcessedWrite(write, marker, result.revision))
        if applied:
            await self._record_outcomes(applied)
        if len(applied) == len(commands):
            return True
        if not isinstance(failure := outcomes[len(applied)], Done):
            error = self._upstream_client.error(failure)
            if classify_error(error) not in _PERMANENT_CAUSES:
                raise error
        if not applied:
            await self.send(writes[0])
        return False

    async def send(self, write: PendingWrite) -> bool:
        """Try to upload the oldest pending write alone. Return whether it met no conflict.

        If the write remains pending, the next call continues with it.
        """
        try:
            if all(base is not None for _, base in write.base_revisions):
                conditions = [
                    Condition(key, "revision", "==", base) for key, base in write.base_revisions
                ]
                if await self._try_upload(write, conditions, write.operations(), OUTCOME_APPLIED):
                    return True
            if write.is_blind and await self._resolve_conflicts(write):
                return False
        except RECOVERABLE_ERRORS as error:
            # If the ACL denies all writes of the site, saving the conflict fails too, and the write
            # stays pending.
            if classify_error(error) not in _PERMANENT_CAUSES:
                raise
            self._log_refusal(error)
        await self._save_as_conflict(write)
        return False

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
            await self._validate(operations)  # a rule may have merged the values
            outcome = OUTCOME_APPLIED if operations == write.operations() else OUTCOME_RESOLVED
            if await self._try_upload(write, conditions, operations, outcome):
                return True

    async def _build_conflict(
        self, write: PendingWrite, operation: Put | Delete, current: KeyValue | None
    ) -> Conflict:
        changed_at = None if current is None else current.time / 1e6
        if current is None:
            for event in await read_history(self._upstream_store, operation.key):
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
        if write.follows_equal_0_3_0_write and await self._check_marker_history(write):
            return True
        marker = write.idempotency_key + outcome
        result = await self._run_transaction(
            write, conditions, [*operations, Put(self._marker_key, marker)]
        )
        if result.succeeded:
            await self._record_outcomes([ProcessedWrite(write, marker, result.revision)])
            return True
        return await self._check_marker_history(write)

    async def _check_marker_history(self, write: PendingWrite) -> bool:
        """Check the mark's history. Return True if the write was processed or the mark changed."""
        marker = (await self._upstream_store.get(self._marker_key)).item
        current_marker = None if marker is None else marker.value
        if idempotency_key_of(current_marker) == write.digest:
            events = await read_history(self._upstream_store, self._marker_key)
            if await self._was_uploaded_by_0_3_0(write, events):
                last = events[-1]
                assert last.value is not None
                await self._record_outcomes([ProcessedWrite(write, last.value, last.revision)])
                return True
        is_intact = current_marker == write.previous_marker
        # A missing mark may have been deleted since the upload.
        if (marker is None or not is_intact) and (
            processed := await self._find_processed_writes(write, marker)
        ):
            await self._record_outcomes(processed)
            return True
        if is_intact:
            return False  # a key was modified
        self._log.warning(
            "this site's mark was changed: its directory was copied, or the cluster restored",
            code="idempotency_key_changed",
        )
        command = record_outcome_command(0, None, current_marker)
        await apply_locally(self._local_client, self._machine, command)
        return True

    async def _find_processed_writes(
        self, head: PendingWrite, marker: KeyValue | None
    ) -> list[ProcessedWrite]:
        if marker is None:
            events = await read_history(self._upstream_store, self._marker_key)
        else:
            events = await read_marker_history(self._upstream_store, marker, head)
        # The lost batch may have been larger than this connection's batches.
        pending = [head]
        while page := await self._read_pending(pending[-1].number, BYTES_MAX):
            pending += page
        return await find_processed_writes(self._upstream_client, self._machine, pending, events)

    async def _was_uploaded_by_0_3_0(self, write: PendingWrite, events: Sequence[Event]) -> bool:
        """Return whether the last change of the mark is an upload of ``write`` by release 0.3.0.

        Such an upload has ``write.mark`` alone as its idempotency key, so a match may belong to an
        identical earlier write. At most one of them can have been in flight, so only the last
        event can be this upload. If the evidence is ambiguous, the result is False, so that the
        write goes through the conflict rules instead of being dropped.
        """
        base_revision = max((base or 0 for _, base in write.base_revisions), default=0)
        matches = [
            e
            for e in events
            if e.revision > base_revision and idempotency_key_of(e.value) == write.digest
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

    async def _record_outcomes(self, processed: Sequence[ProcessedWrite]) -> None:
        """Report consecutive outcomes to the callback, and then record them in the local replica.

        The stored mark advances only with the last write, after all others are recorded. Otherwise,
        a write whose record was lost would be uploaded with the current mark, and applied again.
        """
        revisions = [await self._report_outcome(*each) for each in processed]
        commands = [
            record_outcome_command(write.number, revision, write.previous_marker)
            for (write, _, _), revision in zip(processed[:-1], revisions, strict=False)
        ]
        if commands:
            await apply_all_locally(self._local_client, self._machine, commands)
        last = processed[-1]
        command = record_outcome_command(last.write.number, revisions[-1], last.marker)
        await apply_locally(self._local_client, self._machine, command)

    async def _report_outcome(
        self, write: PendingWrite, marker: bytes, revision: int
    ) -> int | None:
        """Call the callback. Return ``revision`` if the write was applied as written."""
        site_values = {each.key: value_of(each) for each in write.operations()}
        if marker.endswith(OUTCOME_APPLIED):
            self._on_result(UploadResult(site_values, revision, {}))
            return revision
        current = {
            key: _decode_value((await self._upstream_store.get(key)).item) for key in site_values
        }
        keys = ", ".join(site_values)
        if marker.endswith(OUTCOME_RESOLVED):
            self._log.info(
                "a write came too late, and a rule settled it", code="conflict_resolved", keys=keys
            )
            self._on_result(UploadResult(site_values, revision, current))
        else:
            conflict_key = self._conflict_key(write)
            self._log.warning(
                "a write of this site was put aside",
                code="conflict_saved",
                keys=keys,
                kept_as=conflict_key,
            )
            self._on_result(UploadResult(site_values, None, current, conflict_key))
        return None

    def _conflict_key(self, write: PendingWrite) -> str:
        """Return the conflict's key. It includes a hash, since a cloned edge can reuse numbers."""
        return f"{self._prefix}conflicts/{write.number}-{write.digest.hex()[:8]}"


def _decode_value(item: KeyValue | None) -> Any:
    return None if item is None else plain(item.value, item.content_type)
