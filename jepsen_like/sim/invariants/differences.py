"""Description of the difference between two snapshots that should be equal."""

from __future__ import annotations

from itertools import zip_longest

from paxos.core.snapshot import SESSIONS_SECTION, Snapshot, SnapshotPart

EXCERPT_BYTES = 60
"""Length of the excerpt shown, which starts shortly before the first differing byte."""


def describe_difference(one: Snapshot, other: Snapshot) -> str:
    """Describe the first difference, with its value in each snapshot."""
    for name, left, right in zip(one.head._fields, one.head, other.head, strict=True):
        if left != right and name != "results_digest":
            return f"its {name} is {left!r}, and not {right!r}"
    for left_part, right_part in zip_longest(one.parts(), other.parts()):
        if left_part != right_part:
            return _describe_part_difference(left_part, right_part)
    return "the states are equal, but the digests of the command results differ"


def _describe_part_difference(
    left_part: SnapshotPart | None, right_part: SnapshotPart | None
) -> str:
    if left_part is None or right_part is None or left_part.section != right_part.section:
        labels = [
            f"a piece of {_describe_section(each)}" if each else "nothing more"
            for each in (left_part, right_part)
        ]
        return f"it has {labels[0]} where the other has {labels[1]}"
    pairs = enumerate(zip_longest(left_part.chunk, right_part.chunk))
    at = next(index for index, (left, labels) in pairs if left != labels)
    start = max(0, at - EXCERPT_BYTES // 3)
    excerpts = [each.chunk[start : start + EXCERPT_BYTES] for each in (left_part, right_part)]
    return f"in {_describe_section(left_part)} it has {excerpts[0]!r}, and not {excerpts[1]!r}"


def _describe_section(part: SnapshotPart) -> str:
    return (
        "the table of sessions"
        if part.section == SESSIONS_SECTION
        else f"the state of {part.section!r}"
    )
