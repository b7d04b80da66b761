"""The state machine of an edge: a partial copy of the cluster's configuration store.

The copy serves queries and watches like the store itself, with the same revisions, but only for
keys under the prefixes that the edge replicates (its *scope*). The copy never exposes a partial
transaction, a gap or a duplicate change. For a given cluster ID, its revision decreases only to
discard data that was forged by a relay (another edge that this edge follows). A cluster that
is restored from a backup has a new ID.

The follower (``paxos.edge``) updates the copy in two ways. ``APPLY_CHANGES`` applies all changes in
a range of revisions. ``STAGE_PART`` stages changed keys, and ``SWITCH_STATE`` installs all staged
parts atomically. The follower uses ``STAGE_PART`` and ``SWITCH_STATE`` if the copy is new, or if
the cluster has compacted the changes that the copy lacks. ``APPLY_PARTS`` does ``APPLY_CHANGES``
with the staged parts, for a revision that is too large for one command.

A copy is *complete* if it has keys of any form, and their leases. Otherwise its last update had
format 1, which hides the other keys. It then accepts only requests in that format, so that it never
reports a hidden key as missing. A complete update has its format in the two-byte encoding (see
``edge_config.format``), so that an edge can still be downgraded until its cluster is upgraded. Any
other update makes the copy incomplete. ``CONFIRM_COMPLETE`` records that a digest has proved it
complete.

Local writes wait in a queue, the *outbox*, until they are uploaded. ``get`` and ``list`` overlay
these pending writes on the copy, while watches and history report only the cluster's changes. The
uploader watches ``OUTBOX_HEAD`` for the oldest pending write, and records that write's outcome with
``RECORD_OUTCOME``. A *mark* is the hash in a write's idempotency key, or the value of the cluster
key that identifies the site's last upload.

A snapshot holds only the newest history that the edge's disk has space for. The history in memory
is not cut, and no command reads it, so the disk affects no result, and replay stays deterministic.
Such a snapshot is that of a store which was compacted further: every release reads it, and after a
restart, a watch that needs an omitted change fails with ``compacted``.

The edge's send queues are part of this state too, and have their own requests; see ``send_queues``.

Requests and responses::

    APPLY_CHANGES, cluster ID, scope, after, through, items -> revision
    APPLY_PARTS, cluster ID, scope, after, through, parts   -> revision
    CONFIRM_COMPLETE, cluster ID, scope, revision           -> revision
    STAGE_PART, number, items                               -> number of staged parts
    SWITCH_STATE, cluster ID, scope, through, parts, mode   -> revision
    RECORD_OUTCOME, number, revision or nil, mark           -> number of pending writes
    EDGE_STATUS (a query) -> cluster ID, scope, revision, number of pending writes
    OUTBOX_HEAD (a watch) -> number, mark, time, changes, is_blind, bases, previous mark
    OUTBOX_HEAD, after number, bytes (a query) -> the next pending writes, each as above
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from hashlib import blake2b
from itertools import chain
from typing import Any, Final, cast

from paxos.core.config import FEATURE_MIN
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common import send_format
from statemachines.common.fields import Fields, expect_fields, fail_malformed, unpack_fields
from statemachines.common.old_rules import old_rules
from statemachines.common.snapshot_records import (
    SnapshotDamaged,
    UncomparedSplitter,
    encode_uncompared,
)
from statemachines.common.watch_index import WatchIndex
from statemachines.config_copy.outbox import Change, Outbox, OutboxWrite
from statemachines.config_copy.scope import check_in_scope, check_spans_in_scope
from statemachines.config_copy.send_queues import SendQueues
from statemachines.config_copy.views import OverlayCache
from statemachines.edge_config import format as fmt
from statemachines.edge_config.deletions import DeletionLog
from statemachines.edge_config.format import (
    DEFAULT_LIMITS,
    FORMAT,
    FORMAT_ANY_KEY,
    FORMAT_WITH_LEASES,
    PENDING_REVISION_BASE,
    EdgeConfigLimits,
)
from statemachines.edge_config.kv import requests as kv
from statemachines.edge_config.kv.ranges import RangeReader
from statemachines.edge_config.leases import LeaseTable
from statemachines.edge_config.machine import EdgeConfig, evaluate_condition, summary_fields
from statemachines.edge_config.mvcc import (
    LEASE,
    VALUE,
    MvccStore,
    Version,
    decode_version,
    entry_bytes,
)

APPLY_CHANGES: Final = 40
STAGE_PART: Final = 41
SWITCH_STATE: Final = 42
EDGE_STATUS: Final = fmt.EDGE_STATUS
RECORD_OUTCOME: Final = 44
OUTBOX_HEAD: Final = 45
CONFIRM_COMPLETE: Final = 46
APPLY_PARTS: Final = 47

MODE_UPDATE: Final = 0
MODE_REPLACE: Final = 1
MODE_REPAIR: Final = 2
"""The modes of ``SWITCH_STATE``: update the current state, replace it, or replace forged data.

Only ``MODE_REPAIR``, which replaces forged data, may lower the revision.
"""

ALL_DELETIONS_MARKER: Final = ("", None, "", 0, 0, 0, 0)
"""Among staged items, this one states that they have a deletion for each key deleted in the gap.

It deletes a key that cannot exist, so a reader that does not know the marker ignores it.
"""

PART_ITEMS_MAX: Final = 1000
"""The maximum number of items in one ``STAGE_PART`` command."""

UPLOAD_BYTES_MAX: Final = 2 * 1024 * 1024
"""The size limit of an upload: a cluster's default ``command_bytes_max``."""

INCOMPLETE_COPY_ERROR: Final = (
    "this edge may lack keys, because it last followed release 0.5.0 or earlier"
)
"""The start of the error for a request that only a complete copy can serve."""

_UPLOAD_RESERVE_BYTES = 4096  # for the condition on the site's mark, and its new value
_ENTRY_OVERHEAD_BYTES = 24  # an upper bound on the framing of one condition or operation

_SNAPSHOT_NAME = "config_copy"
_SNAPSHOT_FORMAT = 1
_COMPLETE_RECORD_TAG = "complete"


class ConfigCopy(EdgeConfig):
    """The state machine of an edge.

    Args:
        limits: The limits, which should match those of the cluster's configuration store.

    Attributes:
        send_queues: The commands that the site has sent to the cluster's typed state machines.
        measure_snapshot_budget: Returns the size up to which history may fill a snapshot. Called
            for each snapshot. By default, a snapshot has all of the history.
    """

    def __init__(self, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> None:
        super().__init__(limits)
        self._store.compacted_deletions = DeletionLog(0)
        del self._query_handlers[fmt.INTERNAL_RANGE]  # pending writes are not in that index
        self._cluster_id = ""  # the cluster ID; empty until the first synchronization
        self._scope: tuple[str, ...] = ()
        self._staged_items: list[Fields] = []  # items staged by STAGE_PART
        self._staged_part_count = 0
        self._last_forged_revision = 0  # the highest forged revision that clients may have seen
        # The first revision at which the copy is complete.
        self._first_complete_revision: int | None = None
        self._command_hash = b""  # the hash of the current command
        self._upload_bytes_max = UPLOAD_BYTES_MAX
        self._outbox = Outbox()
        self._overlays = OverlayCache()
        self.send_queues = SendQueues()
        self.measure_snapshot_budget: Callable[[], int] | None = None
        self._sync_handlers: dict[int, Callable[[Fields], Fields]] = {
            APPLY_CHANGES: self._apply_changes,
            APPLY_PARTS: self._apply_parts,
            CONFIRM_COMPLETE: self._confirm_complete,
            STAGE_PART: self._stage_part,
            SWITCH_STATE: self._switch_state,
            RECORD_OUTCOME: self._record_outcome,
        }
        self._write_handlers: dict[int, Callable[[Fields, Stamp], Fields]] = {
            fmt.PUT: self._put,
            fmt.DELETE: self._delete,
            fmt.COMPARE_AND_SET: self._compare_and_set,
            fmt.TRANSACTION: self._apply_transaction,
        }

    @property
    def copy_bytes(self) -> int:
        """About the size of a snapshot without the send queues and the history."""
        return self._store.state_bytes + self._outbox.size

    @property
    def oldest_pending_write(self) -> int | None:
        """The number of the next write to upload, or None."""
        return None if (head := self._outbox.head) is None else head.number

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply an update from the cluster, or add a local write to the outbox."""
        if at.feature < FEATURE_MIN:
            return old_rules(at).apply_copy(self, command, at)
        if command.startswith(send_format.PREFIX):
            return self.send_queues.apply(command, at)
        # The log itself enables format 2, when it records that the copy is complete.
        newest_format = FORMAT if self._first_complete_revision is None else FORMAT_ANY_KEY
        fields = unpack_fields(command, FORMAT, newest_format)
        kind = fields[1]
        if at.time >= self._store.readers.period_end_us:
            self._store.readers.end_pin_period(at.time)
        if kind in self._sync_handlers:
            return self._pack(self._sync_handlers[kind](fmt.unpack_request(command)))
        if fields[0] != FORMAT and kind in kv.COMMAND_KINDS:
            raise CommandFailed(
                "an edge cannot do this: it serves only reads and watches to etcd clients; send"
                " writes, leases and locks to a gateway of the cluster"
            )
        if kind not in self._write_handlers:
            raise CommandFailed("an edge cannot do this: ask the cluster that it follows")
        # Never change this formula: the hash is part of the write's idempotency key, so log replay
        # must reproduce it for uploads in flight. The uploader appends the write's number to
        # distinguish equal commands in one batch.
        self._command_hash = blake2b(
            b"%d %d " % (at.slot, at.time) + command, digest_size=16
        ).digest()
        return self._pack(self._write_handlers[kind](fields, at))

    def query(self, query: bytes) -> bytes:
        """Run a query. Keys outside the scope cause an error, since their existence is unknown."""
        if query.startswith(send_format.PREFIX):
            return self.send_queues.query(query)
        fields = fmt.unpack_request(query)
        if fields[1] == EDGE_STATUS:
            metadata = (
                self._cluster_id,
                self._scope,
                self._store.revision,
                self._outbox.pending_count,
            )
            return self._pack((FORMAT, *metadata))
        if fields[1] == OUTBOX_HEAD:
            return self._query_outbox_page(fields)
        is_for_schemas = fields[1:3] == (fmt.GET, fmt.SCHEMAS_KEY)
        if is_for_schemas and self._cluster_id and not fmt.SCHEMAS_KEY.startswith(self._scope):
            raise CommandFailed(fmt.SCHEMAS_NOT_COPIED_ERROR)
        return super().query(self._admit_query(query, fields))

    def watch(self, query: bytes) -> bytes | None:
        """Poll a watch, with the same scope check as ``query``."""
        if query.startswith(send_format.PREFIX):
            return self.send_queues.watch(query)
        fields = fmt.unpack_request(query)
        if fields[1] == OUTBOX_HEAD:
            return self._poll_outbox_head()
        return super().watch(self._admit_query(query, fields))

    def stirs(self) -> bool:
        """Always return True, so that every watch is polled.

        Watches also cover the outbox, which can change while the store does not.
        """
        return True

    def quota_usage(self) -> None:
        """Return None.

        A copy needs no state quota, because the cluster's quota already limits it.
        """

    def _decode_watch(self, fields: Fields) -> tuple[str | tuple[str, ...], bool, int]:
        pattern, exact, after = super()._decode_watch(fields)
        if self._store.revision < after <= self._last_forged_revision:
            raise fmt.compacted_error(after, self._store.oldest)
        # If ``after`` is the provisional revision of a pending write, start the watch at the
        # cluster's next change.
        return pattern, exact, self._store.revision if after >= PENDING_REVISION_BASE else after

    def _decode_changes_since_query(self, fields: Fields) -> tuple[tuple[str, ...], bool, int]:
        prefixes, exact, after = super()._decode_changes_since_query(fields)
        if fields[0] == FORMAT_WITH_LEASES:
            self._check_complete_at(after)
        return prefixes, exact, after

    def _check_resume_revision(self, after: int) -> int:
        if self._store.revision < after <= self._last_forged_revision:
            raise fmt.compacted_error(after, self._store.oldest)
        self._check_complete_at(after)
        return after

    def _create_reader(self, store: MvccStore) -> RangeReader:
        return _CopyReader(store, self._leases, self._check_complete_at)

    def _check_complete_at(self, revision: int) -> None:
        """Reject a retained revision at which the copy may have lacked keys."""
        first = self._first_complete_revision or 0
        if revision < first > self._store.oldest:
            raise fmt.compacted_error(revision, first)

    def _admit_query(self, query: bytes, fields: Fields) -> bytes:
        """Reject a query or watch that the copy cannot answer fully. Return the one to run."""
        format_id, kind = fields[:2]
        is_kv_query = format_id != FORMAT and kind in kv.QUERY_KINDS
        if is_kv_query:
            self._check_scope(())
            check_spans_in_scope(kv.query_spans(fields, self._limits), self._scope)
        elif len(fields) > 2:
            self._check_scope(
                fields[2] if kind in (fmt.CHANGES_SINCE, fmt.DELETED_KEYS) else fields[2:3]
            )
        # The follower compares a digest to find out whether the copy is complete.
        if format_id == FORMAT or self._first_complete_revision is not None or kind == fmt.DIGEST:
            return query
        try:
            # A query that suits either format runs as format 1, which hides any outdated keys.
            return self._pack(unpack_fields(query, FORMAT))
        except CommandFailed:
            raise CommandFailed(
                f"{INCOMPLETE_COPY_ERROR}: upgrade the cluster and any relay, and let the"
                " edge reconnect"
            ) from None

    def _check_scope(self, requested_keys: Any) -> None:
        if not self._cluster_id:
            raise CommandFailed("this edge has not reached the cluster that it follows yet")
        check_in_scope(requested_keys, self._scope)

    # --- pending writes ---------------------------------------------------------------------------

    def _put(self, fields: Fields, at: Stamp) -> Fields:
        expect_fields(fields, 5)
        return FORMAT, self._write(fields[0], (), (fields[1:],), (), at)[1]

    def _delete(self, fields: Fields, at: Stamp) -> Fields:
        expect_fields(fields, 3)
        _, revision, results = self._write(fields[0], (), (fields[1:],), (), at)
        return FORMAT, revision, results[0]

    def _compare_and_set(self, fields: Fields, at: Stamp) -> Fields:
        expect_fields(fields, 7)
        _, _, key, field, expected, value, content_type = fields
        then = (fmt.PUT, key, value, content_type)
        condition = (key, field, fmt.EQUAL, expected)
        otherwise = ((fmt.GET, key),)
        succeeded, revision, results = self._write(fields[0], (condition,), (then,), otherwise, at)
        return FORMAT, succeeded, revision, None if succeeded else results[0]

    def _apply_transaction(self, fields: Fields, at: Stamp) -> Fields:
        expect_fields(fields, 5)
        _, _, conditions, then, otherwise = fields
        return FORMAT, *self._write(fields[0], conditions, then, otherwise, at)

    def _write(
        self, format_id: int, conditions: Any, then: Any, otherwise: Any, at: Stamp
    ) -> tuple[bool, int, list[object]]:
        """Run a transaction on the local view, and add its changes to the outbox."""
        limits = self._limits_by_format[format_id]
        fmt.check_conditions(conditions, limits)
        fmt.check_operations(then, limits, with_leases=False)
        fmt.check_operations(otherwise, limits, with_leases=False)
        condition_keys = [each[0] for each in conditions]
        self._check_scope((*condition_keys, *(each[1] for each in (*then, *otherwise))))
        for branch in (then, otherwise):
            _check_upload_size(condition_keys, branch, self._upload_bytes_max)
        succeeded = all(
            evaluate_condition(self._visible_version(key), field, comparison, operand)
            for key, field, comparison, operand in conditions
        )
        operations = then if succeeded else otherwise
        results: list[object] = []
        changes: dict[str, Change] = {}
        for kind, key, *rest in operations:
            current = self._visible_version(key)
            if kind == fmt.PUT:
                changes[key] = key, rest[0], fmt.check_content_type(rest[1], self._limits)
                results.append(True)
            elif kind == fmt.DELETE:
                results.append(current is not None)
                if current is not None:
                    changes[key] = key, None, ""
            elif key in changes:
                results.append(self._outbox.version(changes[key], at.calendar))
            else:
                results.append(current and current[:LEASE])
        if not changes:
            return succeeded, self._store.revision, results
        # Reserve two operations of the upload transaction, for the site's mark (the key that
        # identifies its last upload) and the conflict index.
        if (
            max(len(condition_keys) + len(operations), len(changes))
            > self._limits.operations_max - 2
        ):
            limit = self._limits.operations_max - 2
            raise CommandFailed(f"too many keys for a write at an edge: the limit is {limit}")
        if self._outbox.is_full:
            raise CommandFailed(
                f"{len(self._outbox)} writes wait for the cluster already: no more until it is"
                " reached"
            )
        touched_keys = dict.fromkeys((*condition_keys, *(each[1] for each in operations)))
        base_revisions = {
            key: self._outbox.base(key, self._store.live_version(key)) for key in touched_keys
        }
        is_blind_write = not condition_keys and touched_keys.keys() == changes.keys()
        revision = self._outbox.add(
            self._command_hash,
            at.calendar,
            tuple(changes.values()),
            base_revisions,
            is_blind_write=is_blind_write,
        )
        return succeeded, revision, results

    def _visible_version(self, key: str) -> Version | None:
        """Return a key's locally visible version: from a pending write, or else from the copy."""
        version = self._outbox.overlay.get(key)
        if version is None:
            return self._store.live_version(key)
        return None if version[VALUE] is None else version

    def _get(self, fields: Fields) -> Fields:
        if len(fields) == 4 and fields[3] is None and fields[2] in self._outbox.overlay:
            return FORMAT, self._store.revision, self._visible_version(fields[2])
        return super()._get(fields)

    def _query_range(self, fields: Fields) -> Fields:
        """List a range of keys, and overlay the pending writes; see ``OverlayCache``."""
        _, revision, items, next_key = super()._query_range(fields)
        format_id, _, prefix, start, stop, limit, requested_revision, keys_only = fields
        overlay: Mapping[str, Version] = self._outbox.overlay
        is_current = revision == self._store.revision
        if requested_revision is None or (is_current and not start):
            self._overlays.record(revision, overlay, self._store.oldest)
        elif not start:  # not a later page, but a read of the cluster's history
            self._overlays.record_first_page(revision)
            overlay = {}
        elif not is_current and self._outbox.last_write_number:
            overlay = self._overlays.at_revision(revision)
        if not overlay:
            return FORMAT, revision, items, next_key
        ends = [end for end in (stop, next_key) if end is not None]
        overrides = {
            key: version
            for key, version in overlay.items()
            if key.startswith(prefix) and key >= start and all(key < end for end in ends)
            if format_id != FORMAT or fmt.is_path(key, self._limits)
        }
        merged = {item[0]: item for item in items if item[0] not in overrides}
        for key, version in overrides.items():
            if version[VALUE] is not None:
                merged[key] = summary_fields(version) if keys_only else version
        keys = sorted(merged)
        next_key = keys[limit] if len(keys) > limit else next_key
        return FORMAT, revision, [merged[key] for key in keys[:limit]], next_key

    def _poll_outbox_head(self) -> bytes | None:
        write = self._outbox.head
        return None if write is None else self._pack((FORMAT, *self._write_fields(write)))

    def _query_outbox_page(self, fields: Fields) -> bytes:
        expect_fields(fields, 4)
        _, _, after, bytes_max = fields
        fmt.check_count(after, "the number")
        fmt.check_count(bytes_max, "the limit")
        writes = self._outbox.page(after, bytes_max)
        return self._pack((FORMAT, [self._write_fields(write) for write in writes]))

    def _write_fields(self, write: OutboxWrite) -> Fields:
        return (
            write.number,
            write.command_hash,
            write.time,
            write.changes,
            write.is_blind_write,
            tuple(write.base_revisions.items()),
            self._outbox.last_upload_marker,
        )

    def _record_outcome(self, fields: Fields) -> Fields:
        expect_fields(fields, 5)
        _, _, number, revision, last_upload_marker = fields
        self._outbox.record_outcome(number, revision, last_upload_marker)
        self._outbox.drop_replicated_writes(self._store.revision)
        return FORMAT, self._outbox.pending_count

    # --- updates from the cluster -----------------------------------------------------------------

    def _apply_changes(self, fields: Fields) -> Fields:
        expect_fields(fields, 7)
        format_id, _, cluster_id, scope, after, through, items = fields
        fmt.check_count(after, "the revision")
        fmt.check_count(through, "the revision")
        store = self._store
        if (cluster_id, scope) != (self._cluster_id, self._scope) or after > store.revision:
            raise CommandFailed("this edge is not where these changes begin")
        for item in items:
            key, value, content_type, _, revision, _, time, *_ = item
            if revision <= store.revision:
                continue  # already applied
            if revision > store.revision + 1:
                store.commit()
                self._skip_to(revision - 1)
            if value is not None or store.live_version(key) is not None:
                store.stage_any_key(key, value, content_type, time, *item[LEASE : LEASE + 1])
        store.commit()
        self._skip_to(through)
        self._outbox.drop_replicated_writes(store.revision)
        if format_id == FORMAT:
            self._first_complete_revision = None
        return FORMAT, self._trim_history(store.revision)

    def _apply_parts(self, fields: Fields) -> Fields:
        expect_fields(fields, 7)
        if fields[6] != self._staged_part_count:
            raise CommandFailed("parts are missing: begin again with the first")
        result = self._apply_changes((*fields[:6], self._staged_items))
        self._staged_items, self._staged_part_count = [], 0
        return result

    def _confirm_complete(self, fields: Fields) -> Fields:
        expect_fields(fields, 5)
        if fields[2:] != (self._cluster_id, self._scope, self._store.revision):
            raise CommandFailed("this edge is not where these changes begin")
        self._first_complete_revision = self._store.revision
        self._store.expire_readers(self._first_complete_revision)
        return FORMAT, self._store.revision

    def _skip_to(self, revision: int) -> None:
        """Advance to ``revision``, skipping any number of revisions with no changes in scope."""
        store = self._store
        self._watches.advance(store.changed_keys, store.revision)
        store.skip_to(revision)
        self._watches.skip_to(revision)

    def _stage_part(self, fields: Fields) -> Fields:
        expect_fields(fields, 4)
        _, _, number, items = fields
        fmt.check_count(number, "the number")
        if number == 0:
            self._staged_items, self._staged_part_count = [], 0
        if number != self._staged_part_count or type(items) is not tuple:
            fail_malformed("a part out of place")
        self._staged_items.extend(items)
        self._staged_part_count += 1
        return FORMAT, self._staged_part_count

    def _switch_state(self, fields: Fields) -> Fields:
        expect_fields(fields, 7)
        format_id, _, cluster_id, scope, through, parts, mode = fields
        fmt.check_prefixes(scope, self._limits)
        fmt.check_count(through, "the revision")
        fmt.check_count(mode, "how it goes over")
        if parts != self._staged_part_count:
            raise CommandFailed("parts are missing: begin again with the first")
        is_same_source = (cluster_id, scope) == (self._cluster_id, self._scope)
        if mode == MODE_UPDATE and not is_same_source:
            raise CommandFailed("this edge is not where these changes begin")
        if is_same_source and through < self._store.revision:
            if mode != MODE_REPAIR:
                raise CommandFailed("this edge has a later revision")
            self._last_forged_revision = self._store.revision
        # The new store starts without history: it has only the latest version of each key.
        kept_versions = (
            map(decode_version, self._store.latest.values()) if mode == MODE_UPDATE else ()
        )
        items = {item[0]: item for item in chain(kept_versions, self._staged_items)}
        base = [_item_to_version(item) for _, item in sorted(items.items()) if item[1] is not None]
        previous, self._store = self._store, MvccStore(self._store.keep_revisions, through, base)
        if mode == MODE_UPDATE and ALL_DELETIONS_MARKER in self._staged_items:
            self._inherit_deletions(previous)
        else:
            self._store.compacted_deletions = DeletionLog(through)
        self._watches, self._overlays = WatchIndex(), OverlayCache()
        self._cluster_id, self._scope = cluster_id, scope
        is_complete = format_id != FORMAT and (
            mode != MODE_UPDATE or self._first_complete_revision is not None
        )
        self._first_complete_revision = through if is_complete else None
        self._staged_items, self._staged_part_count = [], 0
        self._outbox.drop_replicated_writes(through)
        return FORMAT, through

    def _inherit_deletions(self, previous: MvccStore) -> None:
        """Record the deletions before a resynchronization, so that other keys' watches continue."""
        previous.compact_to(previous.revision)
        deletions = self._store.compacted_deletions = previous.compacted_deletions
        assert deletions is not None
        for key, value, *_ in self._staged_items:
            if key and value is None:
                deletions.add(self._store.revision, key)

    # --- snapshots --------------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """Return the copy, the outbox and then the send queues; see ``EdgeConfig.snapshot``."""
        if self.measure_snapshot_budget is not None:
            other_bytes = (
                self.copy_bytes
                + sum(entry_bytes(key, value) for key, value, *_ in self._staged_items)
                + sum(each.stored_size for each in self.send_queues.by_machine.values())
            )
            self._stored_history_bytes_max = max(0, self.measure_snapshot_budget() - other_bytes)
        if self.send_queues.is_unused:
            return super().snapshot()
        # The queues are compressed, and the bytes depend on the version of zlib.
        return chain(super().snapshot(), encode_uncompared(self.send_queues.records()))

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot; see ``EdgeConfig.restore``."""
        splitter = UncomparedSplitter(chunks)
        super().restore(splitter.ordinary_chunks())
        records = splitter.uncompared_records()
        self.send_queues = SendQueues() if records is None else SendQueues.from_records(records)

    def _snapshot_records(self) -> Iterator[Fields | bytes]:
        parts = list(self._staged_items)
        if self._first_complete_revision is not None:
            # As a staged item, this record is ignored by a reader that does not know it. That
            # reader may copy it into its own snapshots, so its revision shows if it is outdated.
            parts.append(
                (_COMPLETE_RECORD_TAG, self._first_complete_revision, self._store.revision)
            )
        metadata = (
            self._cluster_id,
            self._scope,
            self._last_forged_revision,
            self._staged_part_count,
            len(parts),
        )
        head = (_SNAPSHOT_NAME, _SNAPSHOT_FORMAT, *metadata)
        return chain((head, *parts, *self._outbox.records()), super()._snapshot_records())

    def _deletion_records(self) -> tuple[()]:
        """Return none, because they would prevent a downgrade, and an edge has no peers."""
        return ()

    def _restore_records(self, records: Iterator[Fields], *, allow_gaps: bool = True) -> None:
        name, format_id, *metadata = next(records, (None, None))
        if (name, format_id) != (_SNAPSHOT_NAME, _SNAPSHOT_FORMAT) or len(metadata) != 5:
            raise SnapshotDamaged(f"not a snapshot of {_SNAPSHOT_NAME}, format {_SNAPSHOT_FORMAT}")
        cluster_id, scope, last_forged_revision, part_count, item_count = metadata
        parts = [record for _, record in zip(range(item_count), records, strict=False)]
        outbox = Outbox.from_records(records)
        super()._restore_records(records, allow_gaps=allow_gaps)
        self._cluster_id, self._scope = cluster_id, scope
        self._last_forged_revision = last_forged_revision
        self._first_complete_revision = None
        if parts and len(parts[-1]) == 3 and parts[-1][0] == _COMPLETE_RECORD_TAG:
            _, first, revision = parts.pop()
            self._first_complete_revision = first if revision == self._store.revision else None
        first_known_revision = max(self._store.oldest, self._first_complete_revision or 0)
        self._store.compacted_deletions = DeletionLog(first_known_revision)
        self._staged_items, self._staged_part_count = parts, part_count
        self._outbox, self._overlays = outbox, OverlayCache()


class _CopyReader(RangeReader):
    """A reader that also applies ``check_complete_at`` to a past revision."""

    def __init__(
        self, store: MvccStore, leases: LeaseTable, check_complete_at: Callable[[int], None]
    ) -> None:
        super().__init__(store, leases)
        self._check_complete_at = check_complete_at

    def check_revision(self, revision: int) -> None:
        """See ``RangeReader``."""
        if revision > 0:
            self._check_complete_at(revision)
        super().check_revision(revision)


def _check_upload_size(condition_keys: list[str], operations: Fields, limit: int) -> None:
    """Reject a write whose upload would be too large. It has a condition on each touched key."""
    changes = [each[1:] for each in operations if each[0] != fmt.GET]
    touched_keys = [
        (key,) for key in dict.fromkeys([*condition_keys, *(each[1] for each in operations)])
    ]
    size = _UPLOAD_RESERVE_BYTES + sum(
        _ENTRY_OVERHEAD_BYTES
        + sum(len(part.encode() if type(part) is str else part) for part in entry)
        for entry in (*changes, *touched_keys)
    )
    if size > limit:
        raise CommandFailed(
            f"too large for a write at an edge: its upload would have {size} bytes, and the limit"
            f" is {limit}; split it into several writes"
        )


def _item_to_version(item: Fields) -> Version:
    key, value, content_type, created, revision, version, time, *lease = item
    return cast(Version, (key, value, content_type, created, revision, version, time, *lease[:1]))
