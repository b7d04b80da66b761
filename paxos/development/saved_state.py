"""The contents of a development directory's state file.

It is an ordinary snapshot with one more section, ``.development``. It also keeps the sections and
versions of the state machines that the code no longer has, until the code has them again.
"""

from __future__ import annotations

import json
import secrets
from collections import ChainMap
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field, fields, replace
from itertools import chain

from paxos.codec.newer_format import UPGRADE_ADVICE
from paxos.codec.snapshot import (
    SnapshotInvalid,
    SnapshotTooNew,
    encode,
    has_corrupt_format_number,
    read_stream,
)
from paxos.core.acl import ACCESS
from paxos.core.config import FEATURE_CONSTANT_ROLLBACK, Governing
from paxos.core.serving.executor import Executor
from paxos.core.serving.hooks import read_snapshot
from paxos.core.serving.versions import VERSIONS_SECTION, ActiveVersion, VersionRegistry
from paxos.core.snapshot import SESSIONS_SECTION, Snapshot, SnapshotHead, SnapshotPart

_NOTES_SECTION = ".development"

SYSTEM_SECTIONS = (SESSIONS_SECTION, ACCESS)
"""The sections that do not depend on the code."""


@dataclass(frozen=True, slots=True)
class Notes:
    """What a development node remembers beside its replicated state.

    Attributes:
        cluster: The cluster ID. It stays across edits, so that clients can reconnect.
        incarnation: The node's incarnation.
        migrated_to: For each state machine, the last version that a migration leads to.
        code: Identifies the code that has saved the state, if that is known.
        is_stand_in: Whether the state replaces one that was moved aside, and the user's state
            machines have not changed since.
        drops_tasks: The state machines that may still have the tasks of another cluster. Only the
            code says which of them are task logs, so each loses its tasks when it is first loaded.
    """

    cluster: str = field(default_factory=lambda: secrets.token_hex(16))
    incarnation: int = field(default_factory=lambda: secrets.randbelow(2**62) + 1)
    migrated_to: dict[str, int] = field(default_factory=dict)
    code: str = ""
    is_stand_in: bool = False
    drops_tasks: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class SavedState:
    """A decoded state file. Without a ``head``, no command has run yet.

    Attributes:
        notes: See ``Notes``.
        head: The head of the snapshot.
        sections: The chunks of the system sections and of each state machine, by name.
        versions: The roster, and the version and schema of each state machine that has them.
    """

    notes: Notes = field(default_factory=Notes)
    head: SnapshotHead | None = None
    sections: dict[str, list[bytes]] = field(default_factory=dict)
    versions: dict[str, ActiveVersion] = field(default_factory=dict)

    def select(self, names: set[str]) -> SavedState:
        """Return a state with only the named sections and versions."""
        return replace(
            self,
            sections={name: each for name, each in self.sections.items() if name in names},
            versions={name: each for name, each in self.versions.items() if name in names},
        )

    def parts(self) -> Iterator[SnapshotPart]:
        """Yield the parts of a snapshot, in the order in which an executor restores them."""
        registry = VersionRegistry({})
        registry.active = self.versions
        sections = {
            **{name: self.sections.get(name, []) for name in SYSTEM_SECTIONS},
            VERSIONS_SECTION: registry.capture(),
            **dict(sorted(self.sections.items())),
        }
        return (SnapshotPart(name, chunk) for name, chunks in sections.items() for chunk in chunks)


def read_executor(
    executor: Executor, timeline: tuple[Governing, ...], rest: SavedState
) -> SavedState:
    """Return the state of a running node, with the notes and unused state machines of ``rest``.

    ``Executor.snapshot`` would copy the state, and end a snapshot that is in progress.
    """
    sessions, acl = executor._sessions, executor.acl
    sections = {
        SESSIONS_SECTION: list(sessions.chunks()),
        ACCESS: list(acl.capture(sessions.owners())) if acl.grants else [],
        **{name: list(read_snapshot(each)) for name, each in executor.versions.running.items()},
    }
    head, versions = executor._snapshot_header(timeline), executor.versions.active
    return SavedState(rest.notes, head, rest.sections | sections, rest.versions | versions)


def encode_state(state: SavedState) -> Iterator[bytes]:
    """Yield the contents of a state file."""
    assert state.head is not None
    later = asdict(state.notes)
    # Another branch may use a library that reads one chunk, and accepts only these fields in it.
    first = {name: later.pop(name) for name in ("cluster", "incarnation", "migrated_to")}
    notes = [SnapshotPart(_NOTES_SECTION, json.dumps(each).encode()) for each in (first, later)]
    # Such a reader would ignore ``drops_tasks``, and run them. It refuses a snapshot of level 12.
    head = _raise_to_level_12(state.head) if state.notes.drops_tasks else state.head
    return encode(Snapshot(head, lambda: chain(state.parts(), notes)))


def _raise_to_level_12(head: SnapshotHead) -> SnapshotHead:
    """The node replaces these configurations with its own, so they only decide the format."""
    governing = (
        Governing(first, replace(each, feature=max(each.feature, FEATURE_CONSTANT_ROLLBACK)))
        for first, each in head.governing
    )
    return head._replace(governing=tuple(governing))


def split_snapshot(snapshot: Snapshot) -> tuple[dict[str, list[bytes]], dict[str, ActiveVersion]]:
    """Return the ``sections`` and the ``versions`` of any snapshot."""
    sections: dict[str, list[bytes]] = {}
    for section, chunk in snapshot.parts():
        sections.setdefault(section, []).append(chunk)
    registry = VersionRegistry({})
    registry.restore(sections.pop(VERSIONS_SECTION, ()))
    return sections, registry.active


def decode_state(data: bytes) -> SavedState:
    """Decode a state file.

    Raises:
        SnapshotInvalid: It is corrupt, too new, or not a state file.
    """
    try:
        snapshot = read_stream(lambda: [data])
    except SnapshotTooNew:
        if has_corrupt_format_number(data):
            raise SnapshotInvalid("the snapshot's format number is corrupt") from None
        raise
    sections, versions = split_snapshot(snapshot)
    if _NOTES_SECTION not in sections:
        raise SnapshotInvalid("it is a snapshot, but development mode has not written it")
    stored = ChainMap(*map(json.loads, sections.pop(_NOTES_SECTION)[:2]))
    if unknown := sorted(stored.keys() - {each.name for each in fields(Notes)}):
        raise SnapshotTooNew(f"it has the note {unknown[0]!r}: {UPGRADE_ADVICE}")
    notes = Notes(**stored)
    if not snapshot.head.results_digest:
        return SavedState(replace(notes, drops_tasks=[]))
    return SavedState(notes, snapshot.head, sections, versions)
