"""The configuration store's state machine: a replicated key-value map with history and watches.

Keys are paths such as ``site-7/cam-3/fps``, and values are bytes with a content type. Every change
has a store-wide revision, starting at 1; the changes of a transaction share one revision. A key may
be attached to a lease, and is deleted when the lease ends.

This module implements the commands and queries. ``MvccStore`` holds the history, ``Leases`` the
leases, and ``WatchIndex`` the pending watches. ``statemachines.edge_config.format`` defines the
wire format.

Invariants:

* The same commands produce the same state and results on every replica.
* A failed command leaves the state unchanged, because all validation precedes the first write.
* A watch receives every change after its revision once and in order, or fails with an error.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from hashlib import blake2b
from itertools import chain
from typing import Any

from msgpack import Packer

from paxos.core.config import FEATURE_QUOTAS
from paxos.core.state_machine import CommandFailed, Need, Ownership, Stamp
from statemachines.common.fields import Fields, expect_fields, fail_malformed, unpack_fields
from statemachines.common.quota import QUOTA, Quota, Usage
from statemachines.common.snapshot_records import SnapshotDamaged, cut_records, read_records
from statemachines.common.watch_index import WatchIndex
from statemachines.edge_config import format as form
from statemachines.edge_config import permissions
from statemachines.edge_config.format import DEFAULT_LIMITS, FORMAT, EdgeConfigLimits
from statemachines.edge_config.leases import Leases
from statemachines.edge_config.mvcc import (
    CREATED,
    KEY,
    REVISION,
    VALUE,
    VERSION,
    Capture,
    MvccStore,
    Version,
    entry_bytes,
    version_bytes,
)

_COMMON_CONTENT_TYPES = form.COMMON_CONTENT_TYPES
_SNAPSHOT_NAME = "edge_config"
_SNAPSHOT_FORMAT = 1
_CHANGE_FIELDS = 5  # (revision, key, value, content_type, time); a base version has 7
_PUT = b"\x95\x01\x01"
"""The first bytes of a put, as encoded by the built-in clients."""
_COMPARED = {
    form.VALUE: VALUE,
    form.REVISION: REVISION,
    form.CREATED: CREATED,
    form.VERSION: VERSION,
}
"""The index in a ``Version`` of each field that a condition can compare."""


class EdgeConfig:
    """The configuration store's state machine. See ``statemachines.edge_config.client``.

    Args:
        limits: The store's limits, which must be identical on every node of a cluster.
    """

    def __init__(self, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> None:
        self._limits = limits
        self._store = MvccStore(limits.keep_revisions)
        self._leases = Leases()
        self._quota = self._default_quota = Quota(limits.state_bytes_max, limits.history_bytes_max)
        self._enforces_quota = False  # follows the feature level of the slot that is being applied
        self._watches = WatchIndex()
        self._pack: Callable[[object], bytes] = Packer().pack
        self._commands: dict[int, Callable[[Fields, Stamp], Fields]] = {
            form.PUT: self._put,
            form.DELETE: self._delete,
            form.COMPARE_AND_SET: self._compare_and_set,
            form.TRANSACTION: self._transaction,
            form.COMPACT: self._compact,
            form.RETAIN: self._retain,
        }
        # These commands are disabled below feature level ``FEATURE_CALENDAR``, because other nodes
        # may still run a release that lacks them.
        self._later_commands: dict[int, Callable[[Fields, Stamp], Fields]] = {
            form.GRANT: self._grant,
            form.RENEW: self._renew,
            form.END: self._end,
            form.ADD: self._add,
            QUOTA: self._set_quota,
        }
        self._queries: dict[int, Callable[[Fields], Fields]] = {
            form.GET: self._get,
            form.RANGE: self._range,
            form.HISTORY: self._history,
            form.STATS: self._stats,
            form.LEASE: self._lease,
            form.SINCE: self._since,
            form.NAMES: self._names,
            form.DIGEST: self._digest,
            form.POSITION: self._position,
            QUOTA: self._usage,
        }

    # --- the StateMachine interface --------------------------------------------------------------

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply a command; see ``StateMachine.apply`` and ``statemachines.edge_config.format``."""
        fields = unpack_fields(command, FORMAT)
        self._enforces_quota = at.feature >= FEATURE_QUOTAS
        handler = self._commands.get(fields[1])
        if handler is None and at.has_calendar:
            handler = self._later_commands.get(fields[1])
        if handler is None:
            raise CommandFailed(form.UNKNOWN_COMMAND)
        return self._pack(handler(fields, at))

    def apply_all(self, commands: Sequence[bytes], at: Stamp) -> list[bytes | Exception]:
        """Apply a batch of commands, with a fast path for puts; see ``Batched``."""
        given: list[bytes | Exception] = []
        pack, store, calendar = self._pack, self._store, at.calendar
        self._enforces_quota = at.feature >= FEATURE_QUOTAS
        trimmed_at = store.revision  # as in ``apply``, only a write that succeeds trims history
        for position, command in enumerate(commands, at.position):
            try:
                if command.startswith(_PUT):
                    _, _, key, value, content_type = unpack_fields(command, FORMAT)
                    content_type = self._check_put(key, value, content_type)
                    if store.state_bytes >= self._quota.state_bytes:
                        self._check_growth([(key, value)])
                    if self._leases.lease_of:
                        self._leases.untie(key)
                    revision = store.put(key, value, content_type, calendar)
                    given.append(pack((FORMAT, revision)))
                else:
                    if store.revision > trimmed_at:
                        trimmed_at = self._trim(store.revision)
                    given.append(self.apply(command, at.moved_to(position)))
            except MemoryError:
                raise
            except Exception as error:  # noqa: BLE001 - becomes the result, as in ``apply``
                given.append(error)
        if store.revision > trimmed_at:
            self._trim(store.revision)
        return given

    def due(self) -> int | None:
        """Return the time at which the next lease expires; see ``Timed``."""
        return self._leases.due() if self._leases.ends else None

    def pass_time(self, at: Stamp) -> None:
        """End all expired leases. Each lease's keys are deleted at a separate revision."""
        self._enforces_quota = at.feature >= FEATURE_QUOTAS
        while (lease := self._leases.over(at.time)) is not None:
            self._end_lease(lease, at)

    def query(self, query: bytes) -> bytes:
        """Run a query; see ``StateMachine.query`` and ``statemachines.edge_config.format``."""
        fields = unpack_fields(query, FORMAT)
        handler = self._queries.get(fields[1])
        if handler is None:
            fail_malformed("unknown query")
        return self._pack(handler(fields))

    def watch(self, query: bytes) -> bytes | None:
        """Return the events after the query's revision, or None if there are none yet.

        If the query's revision will soon be compacted, this returns an empty batch as a progress
        notification. A client that watches an idle prefix then resumes from a newer revision, and
        never gets a "compacted" error.

        The events of one revision are never split across responses. Polling an idle watch costs one
        lookup, because each change is matched once for all watches.
        """
        store = self._store
        self._watches.advance(store.keys_at, store.revision)
        waiting = self._watches.find(query)
        touched_at = 0 if waiting is None else waiting.touched_at
        if waiting is not None and not touched_at:
            return self._progress(waiting.after)
        pattern, exact, after = self._decode_watch(query)
        if after > store.revision:
            self._watches.stir(query)
            return None  # this replica lags behind the one that sent the previous response
        return self._events(query, pattern, exact, touched_at or after + 1)

    def stirs(self) -> bool:
        """Return whether any pending watch may have a new event; see ``Stirring``.

        This also returns True periodically, so that idle watches get progress notifications.
        """
        self._watches.advance(self._store.keys_at, self._store.revision)
        return self._watches.take_any(self._window() // 4)

    def stirred_queries(self) -> Collection[bytes] | None:
        """Return the watches that may have a new event; see ``StirringByQuery``."""
        if type(self).watch is not EdgeConfig.watch:
            return None  # a subclass has watches that the index does not know
        self._watches.advance(self._store.keys_at, self._store.revision)
        return self._watches.take_queries(self._window() // 4)

    def command_needs(self, command: bytes) -> Iterator[Need | Ownership]:
        """Return the permissions that a command requires; see ``Guarded``."""
        return permissions.command_needs(command, self._leases, self._limits)

    def query_needs(self, query: bytes) -> Iterator[Need]:
        """Return the permissions that a query or watch requires; see ``Guarded``."""
        return permissions.query_needs(query, self._leases, self._limits)

    def quota_usage(self) -> Usage | None:
        """Return the size of the state and of its history; see ``HasQuota``."""
        return Usage(*self._usage((FORMAT, QUOTA))[1:])

    def snapshot(self) -> Iterator[bytes]:
        """Return the state as chunks: all keys at the oldest revision, then the later changes.

        The call cheaply captures the current state. Chunks are encoded lazily, and later commands
        do not affect them. Several snapshots may be read concurrently.
        """
        return cut_records(self._records())

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot.

        Raises:
            SnapshotDamaged: The chunks are not a valid snapshot. The state is unchanged.
        """
        self._take_records(read_records(chunks))

    def _records(self) -> Iterator[Fields]:
        tables = chain(self._quota.records(self._default_quota), self._leases.records())
        return _snapshot_records(self._store.capture(), tables)

    def _take_records(self, records: Iterator[Fields], *, gaps: bool = False) -> None:
        self._store, self._leases, quota = _state_from(records, gaps)
        self._quota = quota or self._default_quota
        self._watches = WatchIndex()

    def skip_numbers(self, least: int) -> None:
        """Restart history at a later revision; see ``Numbered``. Keys keep their revisions."""
        self._store.begin_at(least)
        self._leases.given = max(self._leases.given, least)
        self._watches = WatchIndex()

    # --- commands: validate everything, then write ------------------------------------------------

    def _put(self, fields: Fields, at: Stamp) -> Fields:
        if len(fields) != 5:
            expect_fields(fields, 5)
        _, _, key, value, content_type = fields
        content_type = self._check_put(key, value, content_type)
        if self._store.state_bytes >= self._quota.state_bytes:
            self._check_growth([(key, value)])
        if self._leases.lease_of:
            self._leases.untie(key)
        return FORMAT, self._trim(self._store.put(key, value, content_type, at.calendar))

    def _delete(self, fields: Fields, at: Stamp) -> Fields:
        expect_fields(fields, 3)
        key = fields[2]
        form.check_key(key, self._limits)
        deleted = self._store.live(key) is not None
        if deleted:
            self._leases.untie(key)
            self._store.stage(key, None, "", at.calendar)
        return FORMAT, self._commit(), deleted

    def _compare_and_set(self, fields: Fields, at: Stamp) -> Fields:
        expect_fields(fields, 7)
        _, _, key, field, expected, value, content_type = fields
        content_type = self._check_put(key, value, content_type)
        form.check_operand(field, expected, self._limits)
        present = self._store.live(key)
        if not holds(present, field, form.EQUAL, expected):
            return FORMAT, False, self._store.revision, present
        self._check_growth([(key, value)])
        self._leases.untie(key)
        self._store.stage(key, value, content_type, at.calendar)
        return FORMAT, True, self._commit(), None

    def _transaction(self, fields: Fields, at: Stamp) -> Fields:
        expect_fields(fields, 5)
        _, _, conditions, then, otherwise = fields
        form.check_conditions(conditions, self._limits)
        form.check_operations(then, self._limits, with_leases=at.has_calendar)
        form.check_operations(otherwise, self._limits, with_leases=at.has_calendar)
        live = self._store.live
        succeeded = all(
            holds(live(key), field, comparison, operand)
            for key, field, comparison, operand in conditions
        )
        operations = then if succeeded else otherwise
        self._check_answer_bytes(operations)
        self._check_leases(operations)
        self._check_growth(
            (key, rest[0] if rest else None) for kind, key, *rest in operations if kind != form.GET
        )
        results = [self._operate(operation, at) for operation in operations]
        return FORMAT, succeeded, self._commit(), results

    def _add(self, fields: Fields, at: Stamp) -> Fields:
        expect_fields(fields, 4)
        _, _, key, digits = fields
        form.check_key(key, self._limits)
        present = self._store.live(key)
        before = 0 if present is None else form.whole_number(present[VALUE], key)
        total = b"%d" % (before + form.whole_number(digits, "the command"))
        form.whole_number(total, "the sum")
        return *self._put((FORMAT, form.PUT, key, total, form.JSON), at), total

    def _compact(self, fields: Fields, _at: Stamp) -> Fields:
        expect_fields(fields, 3)
        revision = fields[2]
        form.check_count(revision, "the revision")
        if revision > self._store.revision:
            raise form.future_revision(revision, self._store.revision)
        self._forget_before(revision)
        return FORMAT, self._store.oldest

    def _retain(self, fields: Fields, _at: Stamp) -> Fields:
        expect_fields(fields, 3)
        form.check_count(fields[2], "the number of revisions", least=1)
        self._store.keep = fields[2]
        self._commit()
        return FORMAT, self._store.oldest

    def _set_quota(self, fields: Fields, _at: Stamp) -> Fields:
        if not self._enforces_quota:
            raise CommandFailed(form.UNKNOWN_COMMAND)
        self._quota = self._quota.changed_by(fields)
        self._commit()
        return self._usage(fields[:2])

    def _grant(self, fields: Fields, at: Stamp) -> Fields:
        expect_fields(fields, 3)
        length = fields[2]
        form.check_count(length, "the length", least=1)
        if length > self._limits.lease_length_max:
            seconds = self._limits.lease_length_max // 1_000_000
            raise CommandFailed(f"lease too long: the limit is {seconds} seconds")
        if len(self._leases) >= self._limits.leases_max:
            raise CommandFailed(f"too many leases: the limit is {self._limits.leases_max}")
        return FORMAT, self._store.revision, self._leases.grant(length, at.time, at.caller)

    def _renew(self, fields: Fields, at: Stamp) -> Fields:
        expect_fields(fields, 3)
        lease = fields[2]
        form.check_count(lease, "the lease", least=1)
        if lease not in self._leases:
            raise form.lease_ended(lease)
        self._leases.renew(lease, at.time)
        return FORMAT, self._store.revision

    def _end(self, fields: Fields, at: Stamp) -> Fields:
        expect_fields(fields, 3)
        lease = fields[2]
        form.check_count(lease, "the lease", least=1)
        count = self._end_lease(lease, at) if lease in self._leases else 0
        return FORMAT, self._store.revision, count

    def _end_lease(self, lease: int, at: Stamp) -> int:
        """End a lease, delete its keys at one revision, and return their number."""
        keys = self._leases.keys(lease)
        self._leases.end(lease)
        for key in keys:
            self._store.stage(key, None, "", at.calendar)
        self._commit()
        return len(keys)

    def _check_put(self, key: Any, value: Any, content_type: Any) -> str:
        # Inlined fast path, because a call costs more than the check. A stored key has already been
        # validated, most values are short, and most content types are well known.
        if type(key) is not str or key not in self._store.latest:
            form.check_key(key, self._limits)
        if type(value) is not bytes or len(value) > self._limits.value_bytes_max:
            form.check_value(value, self._limits)
        if type(content_type) is str:
            common = _COMMON_CONTENT_TYPES.get(content_type)
            if common is not None:
                return common
        return form.check_content_type(content_type, self._limits)

    def _check_growth(self, changes: Iterable[tuple[str, bytes | None]]) -> None:
        """If the state has reached its quota, reject changes that would grow it.

        A value of None in ``changes`` is a deletion.
        """
        store = self._store
        if store.state_bytes >= self._quota.state_bytes and self._enforces_quota:
            growth = (entry_bytes(k, value) - version_bytes(store.live(k)) for k, value in changes)
            if sum(growth) > 0:
                raise self._quota.exceeded()

    def _check_answer_bytes(self, operations: Fields) -> None:
        """Before a transaction runs, reject it if its reads would return too many bytes."""
        sizes: dict[str, int] = {}
        total = 0
        for operation in operations:
            kind, key = operation[:2]
            if kind == form.PUT:
                sizes[key] = len(operation[2])
            elif kind == form.DELETE:
                sizes[key] = 0
            else:
                present = self._store.live(key)
                size = 0 if present is None else len(present[VALUE] or b"")
                total += sizes.get(key, size)
        if total > self._limits.answer_bytes_max:
            raise CommandFailed(
                f"the transaction reads too much: the limit is {self._limits.answer_bytes_max}"
                " bytes of values"
            )

    def _check_leases(self, operations: Fields) -> None:
        """Reject puts that attach a key to an ended lease, or exceed ``lease_keys_max``."""
        more: dict[int, int] = {}
        for operation in operations:
            if len(operation) == 5:
                lease = operation[4]
                if lease not in self._leases:
                    raise form.lease_ended(lease)
                if self._leases.lease_of.get(operation[1]) != lease:
                    more[lease] = more.get(lease, 0) + 1
        bound = self._limits.lease_keys_max
        if any(self._leases.count(lease) + count > bound for lease, count in more.items()):
            raise CommandFailed(f"too many keys on one lease: the limit is {bound}")

    def _operate(self, operation: Fields, at: Stamp) -> object:
        kind, key = operation[:2]
        time = at.calendar
        if kind == form.PUT:
            if len(operation) == 5:
                self._leases.tie(key, operation[4], at.caller)
            elif self._leases.lease_of:
                self._leases.untie(key)
            content_type = form.check_content_type(operation[3], self._limits)
            self._store.stage(key, operation[2], content_type, time)
            return True
        present = self._store.live(key)
        if kind == form.GET:
            return present
        if present is None:
            return False
        self._leases.untie(key)
        self._store.stage(key, None, "", time)
        return True

    def _commit(self) -> int:
        return self._trim(self._store.commit())

    def _trim(self, revision: int) -> int:
        """Compact history according to the retention policy and quota. Return ``revision``."""
        store = self._store
        oldest = revision - store.keep
        if store.history_bytes > self._quota.history_bytes and self._enforces_quota:
            oldest = max(oldest, store.oldest_within(self._quota.history_bytes))
        if oldest > store.oldest:
            if oldest > self._watches.through:
                self._forget_before(oldest)
            else:
                store.compact_to(oldest)
        return revision

    def _forget_before(self, oldest: int) -> None:
        store = self._store
        if oldest > self._watches.through:
            # Match changes against pending watches before compacting them. Otherwise a watch could
            # not distinguish "no events" from "events lost".
            self._watches.advance(store.keys_at, store.revision)
        self._watches.stir_all()
        store.compact_to(oldest)

    # --- queries ----------------------------------------------------------------------------------

    def _get(self, fields: Fields) -> Fields:
        expect_fields(fields, 4)
        _, _, key, revision = fields
        form.check_key(key, self._limits)
        revision = self._check_revision(revision)
        return FORMAT, revision, self._store.at(key, revision)

    def _range(self, fields: Fields) -> Fields:
        return self._scan(fields, for_edge=False)

    def _scan(self, fields: Fields, *, for_edge: bool) -> Fields:
        """Run a RANGE query on the store. An edge overrides ``_range`` to add pending writes."""
        expect_fields(fields, 8)
        _, _, prefix, start, stop, limit, revision, keys_only = fields
        form.check_pattern(prefix, self._limits)
        form.check_pattern(start, self._limits)
        if stop is not None:
            form.check_pattern(stop, self._limits)
        form.check_count(limit, "the limit", least=1)
        form.check_flag(keys_only, "keys_only")
        revision = self._check_revision(revision)
        budget = _ResponseBudget(self._limits, limit)
        items: list[Fields | None] = []
        for key in self._store.scan(max(start, prefix)):
            if not key.startswith(prefix) or (stop is not None and key >= stop):
                break
            if for_edge and prefix == form.SCHEMAS and not form.in_scope(key, (prefix,)):
                continue
            version = self._store.at(key, revision)
            if not budget.take(None if version is None else 0 if keys_only else _size(version)):
                return FORMAT, revision, items, key
            if version is not None:
                items.append(summary_fields(version) if keys_only else version)
        return FORMAT, revision, items, None

    def _history(self, fields: Fields) -> Fields:
        expect_fields(fields, 5)
        _, _, key, after, limit = fields
        form.check_key(key, self._limits)
        form.check_count(after, "the revision")
        form.check_count(limit, "the limit", least=1)
        budget = _ResponseBudget(self._limits, limit)
        items: list[Fields | None] = []
        for version in self._store.history(key, after):
            if not budget.take(_size(version)):
                return FORMAT, self._store.revision, items, after
            items.append(version)
            after = version[REVISION]
        return FORMAT, self._store.revision, items, None

    def _stats(self, fields: Fields) -> Fields:
        expect_fields(fields, 2)
        store = self._store
        counts = (store.keys_count, store.versions_count, store.keep)
        return (FORMAT, store.revision, store.oldest, *counts)

    def _usage(self, fields: Fields) -> Fields:
        expect_fields(fields, 2)
        return FORMAT, self._store.state_bytes, self._store.history_bytes, *self._quota

    def _lease(self, fields: Fields) -> Fields:
        expect_fields(fields, 3)
        form.check_count(fields[2], "the lease", least=1)
        lease = self._leases.get(fields[2])
        length = None if lease is None else lease.length
        return FORMAT, self._store.revision, length, self._leases.keys(fields[2])

    def _position(self, fields: Fields) -> Fields:
        expect_fields(fields, 4)
        _, _, key, other = fields
        form.check_key(key, self._limits)
        store, length = self._store, 0
        if other is not None:
            form.check_pattern(other, self._limits)
            length = store.queues.length(other)
        present = store.live(key)
        found = (None, None) if present is None else store.queues.ahead(key, present[CREATED])
        return FORMAT, store.revision, *found, length

    def _since(self, fields: Fields) -> Fields:
        prefixes, _, after = self._decode_since(fields)
        store = self._store
        if after > store.revision:
            raise form.future_revision(after, store.revision)
        # The client has usually sent the same query as a watch, so the watch index already has the
        # first matching revision.
        self._watches.advance(store.keys_at, store.revision)
        waiting = self._watches.find(self._pack(fields))
        if waiting is None:
            return FORMAT, *self._changes(prefixes, False, after + 1)
        touched_at = waiting.touched_at
        if not touched_at:
            return FORMAT, store.revision, ()
        return FORMAT, *self._changes(prefixes, False, touched_at)

    def _names(self, fields: Fields) -> Fields:
        expect_fields(fields, 6)
        _, _, prefix, start, limit, revision = fields
        asked = (FORMAT, form.RANGE, prefix, start, None, limit, revision, True)
        _, revision, items, next_key = self._scan(asked, for_edge=True)
        return FORMAT, revision, [(item[0], item[4], item[1]) for item in items], next_key

    def _digest(self, fields: Fields) -> Fields:
        expect_fields(fields, 6)
        _, _, prefix, start, stop, revision = fields
        asked = (FORMAT, form.RANGE, prefix, start, stop, form.COUNT_MAX, revision, False)
        _, revision, items, next_key = self._scan(asked, for_edge=True)
        digest = blake2b(self._pack(items), digest_size=32).digest()
        return FORMAT, revision, digest, next_key

    def _check_revision(self, revision: object) -> int:
        """Validate and return the revision to read at. None means the current revision."""
        store = self._store
        if revision is None:
            return store.revision
        form.check_count(revision, "the revision")
        assert isinstance(revision, int)
        if revision < store.oldest:
            raise form.compacted(revision, store.oldest, store.begins)
        if revision > store.revision:
            raise form.future_revision(revision, store.revision)
        return revision

    # --- watches ----------------------------------------------------------------------------------

    def _decode_watch(self, query: bytes) -> tuple[str | tuple[str, ...], bool, int]:
        fields = unpack_fields(query, FORMAT)
        if fields[1] == form.SINCE:
            return self._decode_since(fields)
        if fields[1] != form.WATCH:
            fail_malformed("not a watch")
        expect_fields(fields, 5)
        _, _, pattern, exact, after = fields
        form.check_flag(exact, "exact")
        if exact:
            form.check_key(pattern, self._limits)
        else:
            form.check_pattern(pattern, self._limits)
        form.check_count(after, "the revision")
        return pattern, exact, after

    def _decode_since(self, fields: Fields) -> tuple[tuple[str, ...], bool, int]:
        expect_fields(fields, 4)
        _, _, prefixes, after = fields
        form.check_prefixes(prefixes, self._limits)
        form.check_count(after, "the revision")
        return prefixes, False, after

    def _events(
        self, query: bytes, pattern: str | tuple[str, ...], exact: bool, first: int
    ) -> bytes | None:
        """Return a watch's response from revision ``first`` on, or None if it must keep waiting."""
        through, events = self._changes(pattern, exact, first)
        if events or through < self._store.revision:
            return self._pack((FORMAT, through, events))
        # A SINCE watcher polls periodically anyway, so it needs no progress notifications.
        after = first - 1 if isinstance(pattern, str) else form.WAITING
        self._watches.wait(query, pattern, exact, after)
        return self._progress(after)

    def _changes(
        self, pattern: str | tuple[str, ...], exact: bool, first: int
    ) -> tuple[int, list[Fields | None]]:
        """Scan from revision ``first`` on. Return the last revision scanned, and the changes.

        The scan stops when the changes fill one response.
        """
        store = self._store
        if first <= store.oldest:
            raise form.compacted(first - 1, store.oldest, store.begins)
        end = min(store.revision, first - 1 + self._limits.scan_max)
        if self._watches.is_quiet(pattern, exact, first - 1):
            # Skip the scan: many edges poll repeatedly, and each poll would otherwise scan the
            # changes of all other edges.
            return end, []
        # For the same reason, stop at the last matching change if that is cheap to find.
        patterns = (pattern,) if isinstance(pattern, str) else pattern
        last = max((store.last_change(each, exact, end - first) for each in patterns), default=0)
        budget = _ResponseBudget(self._limits, self._limits.answer_items_max)
        events: list[Fields | None] = []
        through = first - 1
        for revision in range(first, last + 1):
            if exact:
                change = store.change_at(revision, patterns[0])
                found = [] if change is None else [change[0]]
            else:
                found = [new for new, _ in store.log[revision] if new[KEY].startswith(pattern)]
                if found and not isinstance(pattern, str) and form.SCHEMAS in pattern:
                    found = [new for new in found if form.in_scope(new[KEY], pattern)]
            if not budget.take(sum(map(_size, found)) if found else None, len(found)):
                return through, events
            events.extend(found)
            through = revision
        return end, events

    def _progress(self, after: int) -> bytes | None:
        """Return a progress notification once an idle watch lags by half the retained history."""
        store = self._store
        passed = store.revision - after
        if after < store.oldest or passed >= max(1, self._window() // 2):
            return self._pack((FORMAT, store.revision, ()))
        return None

    def _window(self) -> int:
        """Estimate how many revisions fit within both the retention count and the history quota."""
        store, history_bytes_max = self._store, self._quota.history_bytes
        if 2 * store.history_bytes <= history_bytes_max:
            return store.keep
        kept = store.revision - store.oldest
        return min(store.keep, kept * history_bytes_max // store.history_bytes)


class _ResponseBudget:
    """The remaining size, item and scan budget of one response. The first item always fits."""

    __slots__ = ("_bytes", "_items", "_scan", "_taken")

    def __init__(self, limits: EdgeConfigLimits, items: int) -> None:
        self._items = min(items, limits.answer_items_max)
        self._bytes = limits.answer_bytes_max
        self._scan = limits.scan_max
        self._taken = False

    def take(self, size: int | None, items: int = 1) -> bool:
        """Reserve ``items`` items of ``size`` bytes in total, and return whether they fit.

        A size of None means that an entry was scanned but is not returned.
        """
        if self._scan == 0:
            return False
        self._scan -= 1
        if size is None:
            return True
        if self._taken and (items > self._items or size > self._bytes):
            return False
        self._taken = True
        self._items -= items
        self._bytes -= size
        return True


def _size(version: Version) -> int:
    return len(version[KEY]) + len(version[VALUE] or b"")


def summary_fields(version: Version) -> Fields:
    """Return a version for a keys-only response, with the value replaced by its size."""
    key, value, *rest = version
    return key, len(value or b""), *rest


def holds(version: Version | None, field: int, comparison: int, operand: Any) -> bool:
    """Evaluate a condition. An absent key has the value None, and 0 for the other fields."""
    present: Any
    if version is None:
        present = None if field == form.VALUE else 0
    else:
        present = version[_COMPARED[field]]
    if comparison == form.EQUAL:
        return bool(present == operand)
    if comparison == form.NOT_EQUAL:
        return bool(present != operand)
    if present is None:
        return False
    return bool(present < operand if comparison == form.LESS else present > operand)


# --- snapshots -----------------------------------------------------------------------------------


def _snapshot_records(capture: Capture, tables: Iterator[Fields]) -> Iterator[Fields]:
    retention = (capture.revision, capture.oldest, capture.keep_revisions)
    begins = (capture.begins,) if capture.begins else ()
    yield (_SNAPSHOT_NAME, _SNAPSHOT_FORMAT, *retention, *begins)
    yield from tables
    yield from capture.base()
    for key, value, content_type, _, revision, _, time in capture.log():
        # The other fields of a version can be derived from the preceding changes.
        yield revision, key, value, content_type, time


def _state_from(records: Iterator[Fields], gaps: bool) -> tuple[MvccStore, Leases, Quota | None]:
    """Rebuild the state from snapshot records. ``gaps`` allows revisions without changes."""
    leases, quota = Leases(), None
    try:
        name, number, revision, oldest, keep, *begins = next(records, ())
        if (name, number) != (_SNAPSHOT_NAME, _SNAPSHOT_FORMAT):
            raise SnapshotDamaged(f"not a snapshot of {_SNAPSHOT_NAME}, format {_SNAPSHOT_FORMAT}")
        base: list[Version] = []
        change: Fields | None = None
        for record in records:
            if len(record) == _CHANGE_FIELDS:
                change = record
                break
            if leases.is_record(record):
                if (found := Quota.from_record(record)) is None:
                    leases.restore(record)
                else:
                    quota = found
                continue
            key, value, content_type, created, written, version, time = record
            base.append((key, value, content_type, created, written, version, time))
        store = MvccStore(keep, oldest, base, *begins)
        while change is not None:
            if gaps and change[0] > store.revision + 1:
                store.commit()
                store.skip_to(change[0] - 1)
            _replay(store, change)
            change = next(records, None)
        store.commit()
        if gaps:
            store.skip_to(revision)
    except SnapshotDamaged:
        raise
    except (ValueError, TypeError) as error:
        raise SnapshotDamaged("the snapshot has records in an unknown format") from error
    if store.revision != revision:
        raise SnapshotDamaged(f"the snapshot ends at {store.revision} instead of {revision}")
    if any(store.live(key) is None for key in leases.lease_of):
        raise SnapshotDamaged("the snapshot attaches a missing key to a lease")
    return store, leases, quota


def _replay(store: MvccStore, change: Fields) -> None:
    revision, key, value, content_type, time = change
    if revision == store.revision + 2:
        store.commit()
    if revision != store.revision + 1 or (value is None and store.live(key) is None):
        raise SnapshotDamaged(f"the snapshot has a change out of order, at revision {revision}")
    store.stage(key, value, content_type, time)
