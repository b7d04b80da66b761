"""The unknown slot ranges of a damaged log, compared with a set of slots as the model."""

from itertools import pairwise
from random import Random

from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import AcceptedRecord, DecidedRecord
from paxos.core.consensus.value import NOOP
from paxos.storage.batch_body import frame_record
from paxos.storage.log_replay import LogContents
from paxos.storage.segment_format import BatchHeader

HEADER = BatchHeader._make([0] * len(BatchHeader._fields))  # only its flags are read
SLOTS = range(1, 13)  # few, so that lost ranges often touch, overlap and nest


def test_slot_is_unknown_exactly_if_it_is_lost_and_neither_rewritten_nor_compacted():
    for seed in range(500):
        rng = Random(seed)
        contents, lost = LogContents(1), set()
        for _ in range(rng.randint(1, 8)):
            lowest, highest = sorted(rng.choices(SLOTS, k=2))
            event = rng.choice(["loss", "loss", "lost promise", "vote", "decision"])
            if event == "loss":
                contents.mark_slots_lost(lowest, highest)
                lost.update(range(lowest, highest + 1))
            elif event == "lost promise":
                contents.mark_slots_lost(0, 0)
            else:
                for slot in (highest, lowest):
                    vote = AcceptedRecord(Ballot(1, 1), slot, NOOP)
                    record = vote if event == "vote" else DecidedRecord(slot, NOOP)
                    contents.add_batch(HEADER, memoryview(frame_record(record)))
                    lost.discard(slot)
        compacted = rng.choice([0, rng.choice(SLOTS)])
        ranges = contents.unknown_ranges(compacted)
        unknown = [slot for first, last in ranges for slot in range(first, last + 1)]
        assert unknown == sorted(slot for slot in lost if slot > compacted), f"seed {seed}"
        assert all(last + 1 < first for (_, last), (first, _) in pairwise(ranges)), f"seed {seed}"
