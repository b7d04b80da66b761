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
from paxos.edge.failures import FAILURES, Cause, cause_of, store
from paxos.edge.saved_conflicts import conflict_puts, halves, split_index
from paxos.logging.setup import NodeLog
from statemachines.common.client import MachineClient
from statemachines.config_copy.requests import Item, decode_head, head_query, judge_command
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

DONE, OTHERWISE, ASIDE = b"w", b"o", b"a"
"""The outcome byte of a mark: applied as written, changed by a rule, or saved as a conflict."""


class Head(NamedTuple):
    """The oldest pending write; see ``statemachines.config_copy.outbox.Write``."""

    number: int
    mark: bytes
    time: int
    changes: tuple[Item, ...]
    is_plain: bool
    bases: tuple[tuple[str, int | None], ...]
    before: bytes | None

    @property
    def idempotency_key(self) -> bytes:
        """The key that identifies this write in the cluster: its hash (``mark``) and its number.

        Neither is unique by itself. Equal writes in one batch have the same hash, and copies of a
        data directory reuse numbers.
        """
        return self.mark + self.number.to_bytes(8)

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
        area: The prefix of the edge's internal keys, which is within its scope.
        log: Logs conflicts.
        rules: Resolve conflicts.
        tell: Called with each result before the edge records it on disk. Delivery is at least once:
            a crash can repeat a call, but cannot skip one.
    """

    def __init__(
        self,
        upstream: MachineClient,
        local: MachineClient,
        machine: str,
        area: str,
        log: NodeLog,
        rules: Rules,
        tell: Callable[[UploadResult], object],
    ) -> None:
        self._config = EdgeConfigClient(upstream, machine)
        self._local = local
        self._machine = machine
        self._area = area
        self._mark = f"{area}mark"
        self._log = log
        self._rules = rules
        self._tell = tell

    async def send_next(self) -> None:
        """Wait for a pending write, and try to upload it."""
        _, data = await self._local.watch_once(self._machine, head_query())
        await self.send(Head(*decode_head(data)))

    async def send(self, head: Head) -> None:
        """Try to upload one write. If it remains pending, the next call continues with it."""
        try:
            if all(base is not None for _, base in head.bases):
                there = [Condition(key, "revision", "==", base) for key, base in head.bases]
                if await self._try(head, there, head.operations(), DONE):
                    return
            if head.is_plain and await self._settle(head):
                return
        except FAILURES as error:
            # If the ACL denies all writes of the site, saving the conflict fails too, and the write
            # stays pending.
            if cause_of(error) not in (Cause.REJECTED, Cause.DENIED):
                raise
            self._log.warning("a write of this site was refused", why=str(error))
        await self._save_as_conflict(head)

    async def _save_as_conflict(self, head: Head) -> None:
        """Save a write as a conflict: in one transaction if possible, otherwise value by value."""
        index, values = conflict_puts(self._conflict_key(head), head.changes)
        if await self._try_saving(head, [index, *values]):
            return
        for value in values:
            await self._save_value(head, value)
        if not await self._try_saving(head, [index]):
            index, names = split_index(index)
            await self._save_value(head, names)
            await self._try(head, [], [index], ASIDE)

    async def _try_saving(self, head: Head, puts: Sequence[Put]) -> bool:
        """Finish saving a conflict. Return False if the cluster rejects the transaction."""
        try:
            await self._try(head, [], puts, ASIDE)
        except FAILURES as error:
            if cause_of(error) is not Cause.REJECTED:
                raise
            return False
        return True

    async def _save_value(self, head: Head, put: Put) -> None:
        """Save one value of a conflict, in as many parts as the cluster's limits require."""
        try:
            await self._transaction(head, [], [put])
        except FAILURES as error:
            is_smallest = len(put.value) <= 1 and put.content_type == BYTES
            if cause_of(error) is not Cause.REJECTED or is_smallest:
                raise
            for half in halves(put):
                await self._save_value(head, half)

    async def _transaction(
        self, head: Head, there: Sequence[Condition], then: Sequence[Put | Delete]
    ) -> TransactionResult:
        """Run a transaction that has no effect once ``head`` has been processed."""
        is_next = Condition(self._mark, "value", "==", head.before)
        return await self._config.transaction([is_next, *there], then)

    async def _settle(self, head: Head) -> bool:
        """Apply the conflict rules to the modified keys. Return whether they resolved the write."""
        bases = dict(head.bases)
        while True:
            then: list[Put | Delete] = []
            there: list[Condition] = []
            for operation in head.operations():
                key = operation.key
                found = (await self._config.get(key)).item
                at = 0 if found is None else found.mod_revision
                there.append(Condition(key, "revision", "==", at))
                settled: Put | Delete | None = operation
                if bases[key] != at:
                    settled = self._rules.settle(await self._conflict(head, operation, found))
                if settled is None:
                    return False
                then.append(settled)
            how = DONE if then == head.operations() else OTHERWISE
            if await self._try(head, there, then, how):
                return True

    async def _conflict(
        self, head: Head, operation: Put | Delete, found: KeyValue | None
    ) -> Conflict:
        changed = None if found is None else found.time / 1e6
        if found is None:
            for event in await self._history(operation.key):
                changed = event.time / 1e6  # the last event is the deletion
        return Conflict(operation, _plain(found), head.time / 1e6, changed)

    async def _try(
        self, head: Head, there: Sequence[Condition], then: Sequence[Put | Delete], how: bytes
    ) -> bool:
        """Run one upload transaction. Return False if it failed because a key was modified."""
        # If release 0.3.0 uploaded an identical write just before this one, the condition on the
        # mark cannot detect a repeated upload. Check the mark's history first.
        if _key_in(head.before) == head.mark and await self._check_mark(head):
            return True
        mark = head.idempotency_key + how
        result = await self._transaction(head, there, [*then, Put(self._mark, mark)])
        if result.succeeded:
            await self._record_outcome(head, mark, result.revision)
            return True
        return await self._check_mark(head)

    async def _check_mark(self, head: Head) -> bool:
        """Check the mark's history. Return True if the write was processed or the mark changed."""
        events = await self._history(self._mark)
        own = [event for event in events if _key_in(event.value) == head.idempotency_key]
        if not own and await self._was_uploaded_by_0_3_0(head, events):
            own = events[-1:]
        if own:
            assert own[0].value is not None
            await self._record_outcome(head, own[0].value, own[0].revision)
            return True
        now = events[-1].value if events else None
        if now == head.before:
            return False  # the mark is intact, so a key was modified
        self._log.warning(
            "this site's mark was changed: its directory was copied, or the cluster restored"
        )
        await self._note(0, None, now)
        return True

    async def _was_uploaded_by_0_3_0(self, head: Head, events: Sequence[Event]) -> bool:
        """Return whether the last change of the mark is an upload of ``head`` by release 0.3.0.

        That release used ``head.mark`` alone as the idempotency key, so a match may belong to an
        identical earlier write. That release also had at most one write in flight, so only the last
        event can be this upload. If the evidence is ambiguous, the result is False, so that the
        write goes through the conflict rules instead of being dropped.
        """
        seen = max((base or 0 for _, base in head.bases), default=0)
        matches = [e for e in events if e.revision > seen and _key_in(e.value) == head.mark]
        if not matches or matches[-1] is not events[-1]:
            return False
        last = matches[-1]
        if last.value == head.mark + ASIDE:  # the name of a saved conflict has the write's number
            return (await self._config.get(self._conflict_key(head))).item is not None
        # Each upload changes the mark once, so the mark's version is the number of the last upload.
        # The version is lower if earlier writes were skipped, but a single new match is unambiguous
        # even then.
        return last.version == head.number or (len(matches) == 1 and last.value != head.before)

    async def _history(self, key: str) -> list[Event]:
        events: list[Event] = []
        after: int | None = 0
        while after is not None:
            page = await self._config.history(key, after)
            events += page.events
            after = page.next_after
        return events

    async def _record_outcome(self, head: Head, mark: bytes, at: int) -> None:
        """Report an upload's outcome to the callback, and then record it in the local replica.

        ``mark`` is the value that the upload wrote to the site's mark, at revision ``at``.
        """
        wanted = {each.key: value_of(each) for each in head.operations()}
        if mark.endswith(DONE):
            self._tell(UploadResult(wanted, at, {}))
            await self._note(head.number, at, mark)
            return
        found = {key: _plain((await self._config.get(key)).item) for key in wanted}
        keys = ", ".join(wanted)
        if mark.endswith(OTHERWISE):
            self._log.info("a write came too late, and a rule settled it", keys=keys)
            self._tell(UploadResult(wanted, at, found))
        else:
            kept_as = self._conflict_key(head)
            self._log.warning("a write of this site was put aside", keys=keys, kept_as=kept_as)
            self._tell(UploadResult(wanted, None, found, kept_as))
        await self._note(head.number, None, mark)

    async def _note(self, number: int, revision: int | None, before: bytes | None) -> None:
        await store(self._local, self._machine, judge_command(number, revision, before))

    def _conflict_key(self, head: Head) -> str:
        """Return the conflict's key. It includes a hash, since a cloned edge can reuse numbers."""
        return f"{self._area}conflicts/{head.number}-{head.mark.hex()[:8]}"


def _key_in(mark: bytes | None) -> bytes | None:
    """Return the idempotency key in a value of the site's mark."""
    return None if mark is None else mark[:-1]


def _plain(item: KeyValue | None) -> Any:
    return None if item is None else plain(item.value, item.content_type)
