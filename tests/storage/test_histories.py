"""Seeded histories of one log, checked against every vote that it has ever synced.

Each history has several runs, with crashes inside any disk operation and damage between the runs.
The expectation is never replaced by what a start has loaded, so a loss that one start reports and
a later one forgets fails the test.
"""

from collections import Counter
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.records import AcceptedRecord, PromisedRecord, replay
from paxos.core.consensus.value import Value
from paxos.storage.base import DataDamaged, Identity
from paxos.storage.segment_format import BLOCK_BYTES, SECTOR_BYTES
from paxos.storage.segments import create, open_segments
from paxos.testing.disk import Crashed, ModelDisk
from paxos.testing.snapshot_checks import save

IDENTITY = Identity("c0ffee", 3, 99)
DIRECTORY = Path("/data")
KINDS = ["flip", "delete", "zero", "cut", "misdirect"]


class History:
    def __init__(self, seed):
        self.rng = Random(seed)
        self.disk = ModelDisk()
        self.disk.random_bytes = self.rng.randbytes
        create(DIRECTORY, IDENTITY, disk=self.disk)
        self.segment_bytes = self.rng.choice([4, 6, 16]) * BLOCK_BYTES
        # Most histories have one kind of damage, because a mix soon costs the node its vote.
        self.kinds = self.rng.choice([["flip"], ["flip"], ["delete"], ["delete"], KINDS, KINDS])
        self.is_tail_damaged = self.kinds != ["delete"] and self.rng.random() < 0.6
        self.votes = {}
        self.promised = BALLOT_ZERO
        self.ballot = Ballot(1, 1)
        self.snapshot_through = 0
        self.is_mark_current = False  # a power cut may leave an older end mark
        self.events = Counter()

    def run(self):
        for _ in range(self.rng.randint(4, 8)):
            if not self.run_once():
                assert self.events["damage"], "a crash alone has cost the node its vote"
                assert not self.run_once(), "the next start has forgotten the loss"
                self.events["refused"] += 1
                break
            for _ in range(self.rng.choice([0, 0, 1, 1, 2])):
                self.damage()
        return self.events

    def run_once(self):
        """Start, work and stop. Return False if the log refuses to vote."""
        rng, disk = self.rng, self.disk
        storage = open_segments(DIRECTORY, IDENTITY, segment_bytes=self.segment_bytes, disk=disk)
        try:
            loaded, finish = storage.start_load()
        except DataDamaged:
            disk.kill()
            return False
        if loaded.damage and loaded.damage.hides_promise:
            finish()
            storage.close()
            return False
        self.check(loaded)
        if rng.random() < 0.3:
            disk.crash_at(disk.steps + rng.randrange(40))
        with suppress(Crashed):
            finish()
            self.is_mark_current = True
            for _ in range(rng.choice([0, 0, 2, 5, 9, 14])):
                self.work(storage)
            if rng.random() < 0.4:
                self.tear_a_write(storage)
            if rng.random() < 0.3:
                storage.close()
                if self.is_tail_damaged and self.kinds == KINDS:
                    self.damage(is_near_end=True)
        if rng.random() < 0.3:
            self.cut_power()
        disk.kill()
        return True

    def check(self, loaded):
        assert self.events["damage"] or loaded.damage is None
        unknown = loaded.damage.unknown if loaded.damage else ()
        self.events["unknown"] += bool(unknown)
        state = replay(loaded.records, None, loaded.compacted_through, unknown)
        assert state.promised >= self.promised, "a promise is forgotten"
        assert state.compacted_through <= self.snapshot_through
        for slot, ballot in self.votes.items():
            is_unknown = any(first <= slot <= last for first, last in state.unknown)
            is_held = slot in state.held and state.held[slot].ballot >= ballot
            assert slot <= state.compacted_through or is_unknown or is_held, "a vote is forgotten"

    def work(self, storage):
        rng, top = self.rng, max(self.votes, default=0)
        if top > self.snapshot_through and rng.random() < 0.3:
            self.snapshot_through = min(top, self.snapshot_through + rng.choice([1, 1, 2, 9]))
            save(storage, self.snapshot_through, 100)
            storage.compact(self.snapshot_through)
        if rng.random() < 0.05:
            storage.seal()
        if rng.random() < 0.2:
            self.ballot = Ballot(self.ballot.round + 1, 1)
            storage.append([PromisedRecord(self.ballot)])
            storage.sync()
        else:
            # Batches of several slots, and repeated votes, make lost slot ranges overlap and nest.
            first = max(self.snapshot_through + 1, top + rng.choice([1, 1, 1, 0, -1, -3]))
            slots = range(first, first + rng.choice([1, 1, 5]))
            data = b"v" * (rng.choice([100, 900, 900, 5000, 20000]) // len(slots))
            storage.append([AcceptedRecord(self.ballot, slot, Value(slot, data)) for slot in slots])
            storage.sync()
            self.votes |= dict.fromkeys(slots, self.ballot)
        self.promised = self.ballot
        storage.reserve()

    def tear_a_write(self, storage):
        slot = max([self.snapshot_through, *self.votes]) + 1
        storage.append([AcceptedRecord(self.ballot, slot, Value(1, b"t" * 1500))])
        self.disk.crash_at(self.disk.steps + 1)  # between the write and its sync
        try:
            storage.sync()
        finally:
            # Half of the time, the batch's header arrives, but not its body.
            written = [each for each in self.disk.unsynced() if "segment" in each.where]
            self.cut_power(lost=written[-7:] if self.rng.random() < 0.5 else None)
            self.events["torn"] += 1
            if self.is_tail_damaged:
                self.damage(is_near_end=True)

    def cut_power(self, lost=None):
        lost = lost or [each for each in self.disk.unsynced() if self.rng.random() < 0.4]
        self.disk.power_cut(set(self.disk.unsynced()).difference(lost))
        self.is_mark_current = False

    def damage(self, is_near_end=False):
        rng, disk = self.rng, self.disk
        paths = [DIRECTORY / name for name in disk.names(DIRECTORY) if name.endswith(".log")]
        if not paths:
            return
        path = rng.choice([paths[0], rng.choice(paths), paths[-2:][0]])
        path = paths[-1] if is_near_end else path
        blocks = -(-len(disk.read(path).rstrip(b"\0")) // BLOCK_BYTES)
        if not blocks:
            return
        offset = (max(0, blocks - 2) if is_near_end else rng.randrange(blocks)) * BLOCK_BYTES
        kind = rng.choice(self.kinds)
        if path == paths[-1] and kind != "flip" and not self.is_mark_current:
            return  # the documented limit: nothing on the disk shows that loss
        if kind == "delete" and len(paths) == 1:
            return
        self.events.update(["damage", kind])
        if kind == "flip":
            disk.flip(path, offset + rng.choice([20, SECTOR_BYTES + 3]))
        elif kind == "delete":
            disk.remove(path)
            disk.sync_directory(DIRECTORY)
        elif kind == "zero":
            disk.overwrite(path, offset, bytes(disk.size(path) - offset))
        elif kind == "cut":
            disk.truncate(path, offset)
            disk.overwrite(path, 0, b"")  # makes the new size durable
        else:
            source = rng.randrange(blocks) * BLOCK_BYTES
            disk.overwrite(path, offset, disk.read(path, source, BLOCK_BYTES))


def run_histories(seeds):
    events = Counter()
    for seed in seeds:
        try:
            events += History(seed).run()
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    return events


def test_log_never_forgets_a_synced_vote():
    events = run_histories(range(100))
    for kind in (*KINDS, "torn", "unknown", "refused"):
        assert events[kind] >= 5, kind


@pytest.mark.slow
@pytest.mark.parametrize("first", range(100, 3100, 1000))
def test_log_never_forgets_a_synced_vote_in_more_histories(first):
    assert run_histories(range(first, first + 1000))["unknown"] > 100
