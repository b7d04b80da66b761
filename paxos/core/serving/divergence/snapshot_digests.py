"""Digests of snapshots that leave out error texts, for comparison between replicas.

A snapshot stores the cached results of sessions, including the text of each failure, so that a
retry gets the same answer. Replicas that word an error differently therefore write different
bytes. They compare these digests instead of the digests of the files.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from hashlib import blake2b

from paxos.core.ids import Slot
from paxos.core.serving.divergence.detector import SNAPSHOT_DIGESTS_MAX
from paxos.core.snapshot import SESSIONS_SECTION, SnapshotHead, SnapshotPart
from paxos.core.state_machine import UNCOMPARED_PREFIX


class SnapshotDigest:
    """The digest of one snapshot, computed while its parts are written or restored.

    Attributes:
        sessions: The hash that the session table adds itself to, without error texts.
    """

    def __init__(self, head: SnapshotHead) -> None:
        versions = [(first, configuration.version) for first, configuration in head.governing]
        self._sections_hash = blake2b(repr(head._replace(governing=())).encode(), digest_size=16)
        self._sections_hash.update(repr(versions).encode())
        self.sessions = blake2b(digest_size=16)

    def hash_parts(self, parts: Iterable[SnapshotPart]) -> Iterator[SnapshotPart]:
        """Yield the parts, and hash all but the session table and the uncompared chunks."""
        for part in parts:
            if part.section != SESSIONS_SECTION and not part.chunk.startswith(UNCOMPARED_PREFIX):
                self._sections_hash.update(b"%b %d " % (part.section.encode(), len(part.chunk)))
                self._sections_hash.update(part.chunk)
            yield part

    def digest(self) -> bytes:
        """Return the digest, once every part has passed."""
        return blake2b(
            self.sessions.digest() + self._sections_hash.digest(), digest_size=16
        ).digest()


class SnapshotDigestCache:
    """The digests of the latest snapshots that this node wrote or restored."""

    def __init__(self) -> None:
        self._digests_by_slot: dict[Slot, bytes] = {}

    def add(self, through: Slot, digest: bytes) -> None:
        """Record a finished digest."""
        self._digests_by_slot[through] = digest
        if len(self._digests_by_slot) > SNAPSHOT_DIGESTS_MAX:
            del self._digests_by_slot[min(self._digests_by_slot)]

    def get(self, through: Slot) -> bytes | None:
        """Return the digest of the snapshot at ``through``, or None if it is not known."""
        return self._digests_by_slot.get(through)
