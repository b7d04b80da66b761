"""Description of the difference between two snapshots that should be equal."""

from __future__ import annotations

from itertools import zip_longest

from paxos.core.snapshot import SESSIONS, Snapshot, SnapshotPart

EXCERPT_BYTES = 60
"""Length of the excerpt shown, which starts shortly before the first differing byte."""


def difference(one: Snapshot, other: Snapshot) -> str:
    """Describe the first difference, with its value in each snapshot."""
    for name, left, right in zip(one.head._fields, one.head, other.head, strict=True):
        if left != right and name != "results_digest":
            return f"its {name} is {left!r}, and not {right!r}"
    for mine, theirs in zip_longest(one.parts(), other.parts()):
        if mine != theirs:
            return _difference(mine, theirs)
    return "the states are equal, but the digests of the command results differ"


def _difference(mine: SnapshotPart | None, theirs: SnapshotPart | None) -> str:
    if mine is None or theirs is None or mine.section != theirs.section:
        labels = [
            f"a piece of {_name(each)}" if each else "nothing more" for each in (mine, theirs)
        ]
        return f"it has {labels[0]} where the other has {labels[1]}"
    pairs = enumerate(zip_longest(mine.chunk, theirs.chunk))
    at = next(index for index, (left, labels) in pairs if left != labels)
    start = max(0, at - EXCERPT_BYTES // 3)
    excerpts = [each.chunk[start : start + EXCERPT_BYTES] for each in (mine, theirs)]
    return f"in {_name(mine)} it has {excerpts[0]!r}, and not {excerpts[1]!r}"


def _name(part: SnapshotPart) -> str:
    return "the table of sessions" if part.section == SESSIONS else f"the state of {part.section!r}"
