"""Selection of the snapshot to restore at startup, shared by the on-disk back ends.

Invariant: the snapshot and the log join without a gap. A snapshot is used only if no record after
it has been compacted. If no snapshot qualifies, the application state is lost, but the node's votes
are not.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from paxos.core.consensus.records import Record, replay
from paxos.core.ids import Slot
from paxos.core.messages import SnapshotName
from paxos.storage.base import Damage, Loaded
from paxos.storage.batch_body import drop_compacted_records


def choose_snapshot(
    records: Sequence[Record],
    snapshots: Sequence[SnapshotName],
    snapshot_errors: Sequence[str],
    compacted_through: Slot,
    deleted_through: Slot,
) -> tuple[SnapshotName | None, Slot]:
    """Return the snapshot to restore and the effective compaction point.

    Normally this is the latest valid snapshot. If it is corrupt, the node falls back to an older
    snapshot or to the empty state. That works only if the log still has all decided slots between
    that older state and the compaction point. Otherwise no snapshot is returned, and the node must
    fetch one from a peer.

    Args:
        records: All records that remain in the log.
        snapshots: The valid snapshots, oldest first.
        snapshot_errors: Descriptions of the corrupt snapshots.
        compacted_through: The log's recorded compaction point.
        deleted_through: No record of a slot above this one has been deleted yet.
    """
    if snapshots and snapshots[-1].through >= compacted_through:
        return snapshots[-1], compacted_through
    if snapshot_errors:
        entries = replay(records).held
        for snapshot in (*reversed(snapshots), None):
            through = 0 if snapshot is None else snapshot.through
            missing = range(through + 1, compacted_through + 1)
            if through >= deleted_through and all(
                slot in entries and entries[slot].decided for slot in missing
            ):
                return snapshot, through
    return None, compacted_through


def build_load_result(
    records: Sequence[Record],
    snapshot: SnapshotName | None,
    compacted_through: Slot,
    findings: Sequence[str],
    get_lost_slot_ranges: Callable[[Slot], tuple[tuple[Slot, Slot], ...]],
    hides_promise: bool,
) -> Loaded:
    """Build the result of ``load``.

    Corruption may destroy the record of a slot that the snapshot covers. That slot is decided, but
    its value is unavailable. Such a slot must never look empty, so the log is then treated as
    compacted up to the snapshot.

    Args:
        records: All records that remain in the log.
        snapshot: The snapshot chosen by ``choose_snapshot``.
        compacted_through: The compaction point chosen by ``choose_snapshot``.
        findings: Descriptions of any corruption.
        get_lost_slot_ranges: Returns the ranges of lost slots above a given slot.
        hides_promise: Whether a promise may be lost.
    """
    damage = None
    if findings:
        lost = get_lost_slot_ranges(compacted_through)
        if snapshot is not None and lost and lost[0][0] <= snapshot.through:
            compacted_through = snapshot.through
            lost = get_lost_slot_ranges(compacted_through)
        damage = Damage(lost, hides_promise, tuple(findings))
    kept = drop_compacted_records(records, compacted_through) if compacted_through else records
    return Loaded(kept, damage, snapshot, compacted_through)


def describe_missing_snapshot(compacted_through: Slot) -> str:
    """Return the finding for a compacted log that has no snapshot. Only a witness needs none."""
    return (
        f"the snapshot of slots 1 to {compacted_through} is missing, and the log has dropped them"
    )
