"""A checker for watches: events must match the writes, in order, without gaps or duplicates.

A watch requests the changes after one revision, and returns all changes up to a later one. Each
response therefore covers the revisions ``after < r <= through``. All responses must agree with each
other, across nodes and reconnects. A response that reports compacted revisions contains no events,
and is always accepted.

The only real-time constraint checked is that no event is delivered before its write was invoked.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from jepsen_like.checkers.values import hashable_key
from jepsen_like.verdict import Verdict


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of a check. It is truthy if the verdict is "yes".

    Attributes:
        verdict: Whether the checked property holds.
        reason: A one-sentence explanation of the verdict.
        entry: If the verdict is "no", the history position of the offending response.
    """

    verdict: Verdict
    reason: str
    entry: int | None = None

    def __bool__(self) -> bool:
        """Return whether the verdict is ``yes``."""
        return self.verdict == "yes"


class Write(NamedTuple):
    """An atomic write of several keys. A null value deletes the key.

    Attributes:
        invoked: The history position of the invocation.
        completed: The history position of the response, or infinity if the outcome is unknown.
        puts: The new values by key.
        guards: The values that the write required, by key.
    """

    invoked: int
    completed: float
    puts: Mapping[str, Any]
    guards: Mapping[str, Any]


class WatchResponse(NamedTuple):
    """One response of a watch.

    Attributes:
        entry: The history position of the response.
        after: The revision that the watch started from, exclusive.
        through: The last revision that the response covers, or None if revisions were compacted.
        keys: The watched keys, or None for all keys.
        events: (revision, key, value) for each change. The value is null for a deletion.
    """

    entry: int
    after: int
    through: int | None
    keys: frozenset[str] | None
    events: Sequence[tuple[int, str, Any]]


ChangesByRevision = dict[int, dict[str, Any]]
"""The changes that watches delivered: new values by revision and key."""


def check_watches(
    deliveries: Sequence[WatchResponse], writes: Mapping[int, Write], unknown: Iterable[Write] = ()
) -> CheckResult:
    """Check watch responses against each other and against the writes.

    Args:
        deliveries: The watch responses.
        writes: The successful writes, by revision.
        unknown: The writes with an unknown outcome.

    Returns:
        "no" with the first offending response, "unknown" if no watch delivered an event, or "yes".
    """
    indeterminate_writes = list(unknown)
    merged_changes: ChangesByRevision = {}
    for delivery in deliveries:
        violation = (
            _check_order(delivery)
            or _merge_events(delivery, merged_changes)
            or _check_known_writes(delivery, writes)
        )
        if violation:
            return CheckResult("no", violation, delivery.entry)
    for delivery in deliveries:
        violation = _find_phantom_event(
            delivery, writes, indeterminate_writes
        ) or _find_omitted_event(delivery, merged_changes)
        if violation:
            return CheckResult("no", violation, delivery.entry)
    if not merged_changes:
        return CheckResult("unknown", "no watch delivered an event")
    return CheckResult("yes", "every watch delivered every change once, in order")


def delivered_changes(deliveries: Iterable[WatchResponse]) -> ChangesByRevision:
    """Return the changes that all watches delivered, by revision."""
    merged_changes: ChangesByRevision = {}
    for delivery in deliveries:
        _merge_events(delivery, merged_changes)
    return merged_changes


def find_write(changes: Mapping[str, Any], unknown: Iterable[Write]) -> Write | None:
    """Return the first unknown-outcome write that includes these changes, or None."""
    for write in unknown:
        if _write_matches_changes(write, changes, frozenset(changes)):
            return write
    return None


def _check_order(delivery: WatchResponse) -> str | None:
    """Check the order, range and keys of the events within one response."""
    if delivery.through is None:
        return "a compacted watch delivered events" if delivery.events else None
    if delivery.through < delivery.after:
        return f"a watch after {delivery.after} ended at the earlier revision {delivery.through}"
    last = delivery.after
    seen: set[tuple[int, str]] = set()
    for revision, key, _ in delivery.events:
        if revision < last or revision == delivery.after:
            return f"a watch delivered revision {revision} after {last}"
        if revision > delivery.through:
            return f"a watch delivered revision {revision}, beyond its end {delivery.through}"
        if (revision, key) in seen:
            return f"a watch delivered {key!r} at revision {revision} twice"
        if delivery.keys is not None and key not in delivery.keys:
            return f"a watch delivered {key!r}, which it does not watch"
        seen.add((revision, key))
        last = revision
    return None


def _merge_events(delivery: WatchResponse, merged_changes: ChangesByRevision) -> str | None:
    """Merge a response into ``merged_changes``, and report any conflict with an earlier one."""
    for revision, key, value in delivery.events:
        changes = merged_changes.setdefault(revision, {})
        if hashable_key(changes.setdefault(key, value)) != hashable_key(value):
            return f"watches saw {key!r} as {changes[key]!r} and {value!r} at revision {revision}"
    return None


def _events_by_revision(delivery: WatchResponse) -> ChangesByRevision:
    changes: ChangesByRevision = {}
    for revision, key, value in delivery.events:
        changes.setdefault(revision, {})[key] = value
    return changes


def _covers_revision(delivery: WatchResponse, revision: int) -> bool:
    return delivery.through is not None and delivery.after < revision <= delivery.through


def _check_known_writes(delivery: WatchResponse, writes: Mapping[int, Write]) -> str | None:
    """Report a known write that the response omits, misreports or delivers too early."""
    changes = _events_by_revision(delivery)
    for revision, write in writes.items():
        if not _covers_revision(delivery, revision):
            continue
        merged_changes = changes.get(revision, {})
        if merged_changes and write.invoked > delivery.entry:
            return f"a watch delivered revision {revision} before that write was invoked"
        if not _write_matches_changes(write, merged_changes, delivery.keys):
            return (
                f"a watch saw {merged_changes} at revision {revision}, but"
                f" {dict(write.puts)} was written"
            )
    return None


def _find_phantom_event(
    delivery: WatchResponse, writes: Mapping[int, Write], unknown: Sequence[Write]
) -> str | None:
    """Report an event that no write could have produced."""
    for revision, changes in _events_by_revision(delivery).items():
        if revision in writes:
            continue
        candidates = (write for write in unknown if write.invoked < delivery.entry)
        if not any(_write_matches_changes(write, changes, delivery.keys) for write in candidates):
            return f"a watch delivered {changes} at revision {revision}, which was never written"
    return None


def _find_omitted_event(delivery: WatchResponse, merged_changes: ChangesByRevision) -> str | None:
    """Report an event that this response omits but another response delivered."""
    response_events = _events_by_revision(delivery)
    for revision, changes in merged_changes.items():
        if not _covers_revision(delivery, revision):
            continue
        expected = {k: v for k, v in changes.items() if delivery.keys is None or k in delivery.keys}
        if expected.keys() - response_events.get(revision, {}).keys():
            return f"a watch omitted {expected} at revision {revision}, which another delivered"
    return None


def _write_matches_changes(
    write: Write, changes: Mapping[str, Any], keys: frozenset[str] | None
) -> bool:
    """Return whether a write explains these changes. Deleting an absent key yields no event."""
    if any(key not in write.puts for key in changes):
        return False
    return all(
        hashable_key(changes[key]) == hashable_key(value) if key in changes else value is None
        for key, value in write.puts.items()
        if keys is None or key in keys
    )
