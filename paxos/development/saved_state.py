"""The contents of a development directory's state file.

It is an ordinary snapshot with one more section, ``.development``. It also keeps the sections and
versions of the state machines that the code no longer has, until the code has them again.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field, replace
from itertools import chain

from paxos.codec.snapshot import SnapshotInvalid, encode, read_stream
from paxos.core.acl import ACCESS
from paxos.core.config import Governing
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
    """

    cluster: str = field(default_factory=lambda: secrets.token_hex(16))
    incarnation: int = field(default_factory=lambda: secrets.randbelow(2**62) + 1)
    migrated_to: dict[str, int] = field(default_factory=dict)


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
    notes = SnapshotPart(_NOTES_SECTION, json.dumps(asdict(state.notes)).encode())
    return encode(Snapshot(state.head, lambda: chain(state.parts(), [notes])))


def decode_state(data: bytes) -> SavedState:
    """Decode a state file.

    Raises:
        SnapshotInvalid: It is corrupt, or is not a state file.
    """
    snapshot = read_stream(lambda: [data])
    sections: dict[str, list[bytes]] = {}
    for section, chunk in snapshot.parts():
        sections.setdefault(section, []).append(chunk)
    if _NOTES_SECTION not in sections:
        raise SnapshotInvalid("it is a snapshot, but development mode has not written it")
    notes = Notes(**json.loads(sections.pop(_NOTES_SECTION)[0]))
    if not snapshot.head.results_digest:
        return SavedState(notes)
    registry = VersionRegistry({})
    registry.restore(sections.pop(VERSIONS_SECTION, ()))
    return SavedState(notes, snapshot.head, sections, registry.active)
