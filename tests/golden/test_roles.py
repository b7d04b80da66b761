"""The records and messages of ``paxos.roles`` that releases wrote; see ``make_roles.py``."""

from __future__ import annotations

import json
from itertools import permutations
from typing import Any

import pytest

from paxos import roles
from tests.golden import release
from tests.golden.make_roles import IDS, Log


@pytest.fixture(params=release.SINCE_1_0, ids=lambda each: each.version)
def recorded(request: pytest.FixtureRequest) -> Any:
    return json.loads((release.GOLDEN / f"roles-{request.param.version}.json").read_text())


def restart(recorded: Any) -> Log:
    return Log({node: recorded["disks"][str(node)] for node in IDS})


def test_recorded_records_and_messages_encode_to_the_same_bytes(recorded: Any) -> None:
    for disk in recorded["disks"].values():
        for data in map(bytes.fromhex, disk):
            assert roles.encode_record(roles.decode_record(data)) == data
    kinds = set()
    for data in map(bytes.fromhex, recorded["messages"]):
        message = roles.decode_peer(data)
        assert roles.encode(message) == data
        kinds.add(type(message).__name__)
    assert kinds == {"Prepare", "Promise", "Accept", "Accepted", "Nack", "Decided", "CatchUp"}


def test_restarted_learners_know_their_decisions(recorded: Any) -> None:
    known = [learner.read() for learner in restart(recorded).learners.values()]
    assert known == [{1: b"red"}, {1: b"red", 3: b"green"}, {1: b"red", 3: b"green"}]


@pytest.mark.parametrize(("leader", "other"), list(permutations(IDS, 2)))
def test_any_restarted_majority_keeps_every_chosen_value(
    recorded: Any, leader: int, other: int
) -> None:
    log, majority = restart(recorded), (leader, other)
    proposer = log.proposers[leader]
    log.run(leader, proposer.campaign(), majority)
    if not proposer.is_leader:  # node 1 has not seen the second leader's ballot
        log.run(leader, proposer.campaign(), majority)
    log.run(leader, proposer.propose(value=b"gold"), majority)
    for node in IDS:
        log.run(node, log.learners[node].catch_up(), IDS)
        assert log.learners[node].read() == {1: b"red", 3: b"green", 4: b"blue", 5: b"gold"}


def test_recorded_records_of_another_node_are_refused(recorded: Any) -> None:
    with pytest.raises(ValueError, match="belong to node 2"):
        Log({1: recorded["disks"]["2"]})
