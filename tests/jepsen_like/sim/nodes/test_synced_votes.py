"""The check of a start against everything that a log has ever synced."""

from __future__ import annotations

from dataclasses import replace

import pytest

from jepsen_like.sim.nodes.synced_votes import SyncedVotes
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.records import AcceptedRecord, DecidedRecord, Held, IssuedRecord, replay
from paxos.core.consensus.value import NOOP

OLD, NEW = Ballot(1, 1), Ballot(2, 1)
RECORDS = [IssuedRecord(NEW), AcceptedRecord(NEW, 5, NOOP), DecidedRecord(6, NOOP)]
DECIDED = Held(BALLOT_ZERO, NOOP, True)


@pytest.mark.parametrize(
    ("changes", "loss"),
    [
        ({}, ""),
        ({"held": {5: DECIDED, 6: DECIDED}}, ""),
        ({"held": {}, "compacted_through": 5, "unknown": ((6, 6),)}, ""),
        ({"held": {}, "compacted_through": 5}, "slot 6"),
        ({"held": {}, "unknown": ((6, 9),)}, "slot 5"),
        ({"held": {5: Held(OLD, NOOP, False), 6: DECIDED}}, "slot 5"),
        ({"promised": OLD}, "promise"),
        ({"issued": OLD}, "issued"),
    ],
)
def test_vote_must_be_held_compacted_or_unknown_even_after_a_start_without_it(changes, loss):
    synced = SyncedVotes()
    synced.add(RECORDS)
    synced.add([AcceptedRecord(OLD, 5, NOOP)])  # all that a damaged start has found
    found = synced.find_loss(replace(replay(RECORDS), **changes))
    assert loss in found
    assert bool(found) == bool(loss)
