"""Damage to the files of a stopped node on a simulated disk, for both simulators of the log."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Literal

from paxos.storage.base import Identity
from paxos.storage.end_mark import EndMark
from paxos.storage.recovery import Batch, scan_log
from paxos.storage.segment_file import find_segments
from paxos.storage.segment_format import BLOCK_BYTES, SECTOR_BYTES, encode_batch_header
from paxos.storage.snapshots import parse_snapshot_name
from paxos.testing.disk import ModelDisk

DamageKind = Literal[
    "bit rot", "lost segment", "lost snapshot", "zeroed tail", "corrupt before torn"
]

DAMAGE_KINDS: tuple[DamageKind, ...] = (
    *("bit rot", "bit rot", "lost segment", "lost segment", "lost snapshot", "lost snapshot"),
    *("zeroed tail", "corrupt before torn"),
)
"""The kinds to choose from. The last two are rarer, because a node does not survive them."""

TAIL_CORRUPTION_RATE = 0.5
TAIL_CORRUPTION_BYTES = 1_500
"""Bit rot targets a file's last ``TAIL_CORRUPTION_BYTES`` at the rate ``TAIL_CORRUPTION_RATE``.

That range holds the last few batches, so the corruption tends to hit undecided slots.
"""

CORRUPTIBLE_PREFIXES = ("segment-", "snapshot-")
"""Name prefixes of the files subject to bit rot. Other files are small and read at every start."""


class LogDamage:
    """Damages one data directory, while no process has it open.

    Attributes:
        is_damaged: Whether any damage was done.
        may_hide_promise: Whether any of it may justify a refusal to start. Otherwise the node must
            start, and repair itself from its peers.
    """

    def __init__(self, disk: ModelDisk, directory: Path, identity: Identity) -> None:
        self.is_damaged = self.may_hide_promise = False
        self._disk, self._directory, self._identity = disk, directory, identity

    def apply(self, kind: DamageKind, rng: random.Random, target: bytes = b"") -> bool:
        """Do one kind of damage, and return whether there was anything to damage.

        The loss of the log's end shows only in its end mark, which a power cut can take back. So
        ``zeroed tail`` and ``lost segment`` require that the last process ended without one.

        Args:
            kind: The damage. ``corrupt before torn`` includes a power cut.
            rng: Chooses the place.
            target: Bytes of a record to destroy, if the kind allows that and the log has them.
        """
        if kind == "corrupt before torn":
            self._disk.power_cut()
        elif kind != "bit rot" or target:
            self._write_back()
        if kind == "lost snapshot":
            return self._lose_latest_snapshot(rng)
        segments = find_segments(self._disk, self._directory)
        scan = scan_log(segments, self._identity, EndMark(), keep=False)
        if (last := scan.last) is None:
            return False
        places = [(each.name, each.read().find(target)) for each in segments if target]
        name, offset = max((each for each in places if each[1] >= 0), default=("", 0))
        is_repairable = False
        if kind == "lost segment":
            name = name or rng.choice(scan.segments[-4:]).name
            self._disk.remove(self._directory / name)
            self._disk.sync_directory(self._directory)
            is_repairable = name < last.segment
        elif kind == "zeroed tail":
            self._zero_tail(last, offset if name == last.segment else last.offset, rng)
        elif kind == "corrupt before torn":
            self._corrupt_and_tear(last, rng)
        elif name:
            self._disk.flip(self._directory / name, offset, rng.randrange(8))
            is_repairable = (name, offset) < (last.segment, last.offset)
        else:
            self._flip_random_bits(rng)
        self.is_damaged = True
        self.may_hide_promise |= not is_repairable
        return True

    def _write_back(self) -> None:
        """Make everything durable, as the kernel does within half a minute."""
        self._disk.kill()
        for name in self._disk.names(self._directory):
            self._disk.overwrite(self._directory / name, 0, b"")
        self._disk.sync_directory(self._directory)

    def _lose_latest_snapshot(self, rng: random.Random) -> bool:
        """Corrupt or delete the latest snapshot. That loses state, but no vote."""
        names = [name for name in self._disk.names(self._directory) if parse_snapshot_name(name)]
        if not names:
            return False
        path = self._directory / max(names)
        if rng.random() < 0.7:
            self._disk.flip(path, rng.randrange(self._disk.size(path)), rng.randrange(8))
        else:
            self._disk.remove(path)
            self._disk.sync_directory(self._directory)
        self.is_damaged = True
        return True

    def _zero_tail(self, last: Batch, offset: int, rng: random.Random) -> None:
        """Zero the newest segment from the sector of ``offset``, or from an earlier block."""
        path = self._directory / last.segment
        start = offset - offset % SECTOR_BYTES
        if rng.random() < 0.5:
            start = max(1, offset // BLOCK_BYTES - rng.randrange(4)) * BLOCK_BYTES
        self._disk.overwrite(path, start, bytes(self._disk.size(path) - start))

    def _corrupt_and_tear(self, last: Batch, rng: random.Random) -> None:
        """Corrupt the last batch, and add a batch of which at most the header was written."""
        path, header = self._directory / last.segment, last.header
        inside = rng.choice((20, SECTOR_BYTES + rng.randrange(header.length or 1)))
        self._disk.flip(path, last.offset + (inside if header.length else 20), rng.randrange(8))
        torn_header, _ = encode_batch_header(
            b"torn" * 300,
            flags=0,
            segment_id=header.segment_id,
            sequence=header.sequence + 1,
            previous_checksum=header.checksum,
            previous_slot_range=(1, header.highest),
            highest=header.highest,
            promised=header.promised,
            issued_round=header.issued_round,
            compacted_through=header.compacted_through,
            oldest_segment=header.oldest_segment,
        )
        if (end := last.offset + header.span) + BLOCK_BYTES <= self._disk.size(path):
            self._disk.overwrite(path, end, torn_header.ljust(BLOCK_BYTES, b"\0"))

    def _flip_random_bits(self, rng: random.Random) -> None:
        """Flip bits in the written part of log segments or snapshots."""
        names = self._disk.names(self._directory)
        paths = [self._directory / name for name in names if name.startswith(CORRUPTIBLE_PREFIXES)]
        written = [path for path in paths if self._disk.read(path).strip(b"\0")]
        for _ in range(rng.choice((1, 1, 2, 3))):
            path = rng.choice(written)
            data = self._disk.read(path)
            offsets = [offset for offset, byte in enumerate(data) if byte]
            latest = rng.random() < TAIL_CORRUPTION_RATE
            start = rng.choice(offsets[-TAIL_CORRUPTION_BYTES:] if latest else offsets)
            for offset in range(start, min(start + rng.choice((1, 1, 100)), len(data))):
                self._disk.flip(path, offset, rng.randrange(8))
