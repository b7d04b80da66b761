"""Recovery after a lost response: which pending writes the cluster has processed, and when.

The history of the site's mark has one event per processed write. If that history was compacted, its
oldest event may name a write in the middle of a batch. All earlier writes were then applied as
written, because each transaction of a batch requires that of the one before it.
"""

from __future__ import annotations

from collections.abc import Sequence

from paxos.client.client import Client
from paxos.core.client.events import Done
from paxos.edge.pending_writes import (
    OUTCOME_APPLIED,
    PendingWrite,
    ProcessedWrite,
    idempotency_key_of,
)
from statemachines.edge_config.client import (
    EdgeConfigClient,
    Event,
    KeyValue,
    decode_get,
    get_query,
)
from statemachines.edge_config.keys import VerbatimKey

HISTORY_PAGE_EVENTS_MAX = 200
READ_BYTES_MAX = 24 * 1024
"""The limits of one round trip. At 64 kbit/s, either takes about a third of the request timeout."""

_ITEM_OVERHEAD_BYTES = 64


async def read_history(
    store: EdgeConfigClient, key: str, after: int = 0, through: int | None = None
) -> list[Event]:
    """Return a key's retained changes after revision ``after``, up to ``through`` if given."""
    events: list[Event] = []
    start: int | None = after
    while start is not None and (through is None or start < through):
        page = await store.history(key, start, HISTORY_PAGE_EVENTS_MAX)
        events += [each for each in page.events if through is None or each.revision <= through]
        start = page.next_after
    return events


async def read_marker_history(
    store: EdgeConfigClient, marker: KeyValue, head: PendingWrite
) -> list[Event]:
    """Return the mark's history up to ``marker``, at least from the oldest pending write on.

    The history is read backward in growing ranges, because it can be much longer than a batch.
    """
    known_keys = (head.idempotency_key, idempotency_key_of(head.previous_marker))
    # Start with the value that was read: a late transaction and a compaction may have removed it.
    metadata = (marker.mod_revision, marker.create_revision, marker.version, marker.time)
    events = [Event("put", marker.key, marker.value, marker.content_type, *metadata)]
    through, span = marker.mod_revision - 1, HISTORY_PAGE_EVENTS_MAX
    while through and not any(idempotency_key_of(each.value) in known_keys for each in events):
        after = max(0, through - span)
        events = await read_history(store, marker.key, after, through) + events
        through, span = after, 4 * span
    return events


async def find_processed_writes(
    upstream: Client, machine: str, pending: Sequence[PendingWrite], events: Sequence[Event]
) -> list[ProcessedWrite]:
    """Return the prefix of ``pending`` that the mark's ``events`` show to be processed."""
    events_by_key = {idempotency_key_of(each.value): each for each in reversed(events)}
    matches = [events_by_key.get(write.idempotency_key) for write in pending]
    processed: list[ProcessedWrite] = []
    index, first = next(((i, each) for i, each in enumerate(matches) if each), (0, None))
    # The mark's versions show a gap, even if the compaction ran between two pages of the history.
    if first and 0 < index < first.version and _follows_gap(first, events):
        processed = await _recover_revisions(upstream, machine, pending[:index], first.revision)
    for write, event in list(zip(pending, matches, strict=True))[len(processed) :]:
        if event is None or event.value is None:
            break
        processed.append(ProcessedWrite(write, event.value, event.revision))
    return processed


def _follows_gap(event: Event, events: Sequence[Event]) -> bool:
    position = events.index(event)
    return position == 0 or events[position - 1].version != event.version - 1


async def _recover_revisions(
    upstream: Client, machine: str, writes: Sequence[PendingWrite], revision: int
) -> list[ProcessedWrite]:
    """Find the revisions of writes that were applied before ``revision``, from their keys.

    Later writes are based on these revisions, so a wrong one would cause a false conflict. If all
    keys of a write were overwritten or deleted, its revision is lost, and it gets that of the next
    write. This matches none of its keys, so a real conflict is still detected.
    """
    items = await _read_written_keys(upstream, machine, writes)
    processed = []
    for write in reversed(writes):
        for key, value, _ in write.changes:
            if (item := items.get(key)) is not None and item.value == value:
                revision = min(revision, item.mod_revision)
        processed.append(ProcessedWrite(write, write.idempotency_key + OUTCOME_APPLIED, revision))
    return processed[::-1]


async def _read_written_keys(
    upstream: Client, machine: str, writes: Sequence[PendingWrite]
) -> dict[str, KeyValue | None]:
    """Return the current version of each key that ``writes`` have left with a value."""
    values = {key: value for write in writes for key, value, _ in write.changes}
    groups: list[list[str]] = []
    free_bytes = 0
    for key, value in values.items():
        if value is not None:
            size = _ITEM_OVERHEAD_BYTES + len(key) + len(value)
            if size > free_bytes:
                groups.append([])
                free_bytes = READ_BYTES_MAX
            groups[-1].append(key)
            free_bytes -= size
    items = {}
    for keys in groups:
        outcomes = await upstream.read_many(machine, [get_query(VerbatimKey(key)) for key in keys])
        for key, outcome in zip(keys, outcomes, strict=True):
            if not isinstance(outcome, Done):
                raise upstream.error(outcome)
            items[key] = decode_get(outcome.data).item
    return items
