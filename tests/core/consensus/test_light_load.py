"""Under light load, a batch takes the whole queue and is not charged to the window."""

from __future__ import annotations

import pytest

from paxos.codec.submissions import split_submission
from paxos.core.consensus.group_commit import WAIT_MAX_S
from paxos.core.consensus.proposal_queue import (
    FAIR_SHARE_BYTES,
    LIGHT_LOAD_APPLY_S,
    WRITER_CLASS_TTL_S,
    ProposalQueue,
)
from paxos.core.consensus.work_window import Work, WorkWindow

PUT, SCAN, USERS = ("config", b"put"), ("config", b"scan"), ("shop", b"order")


class Leader:
    """Drives a queue that has decided and measured one command of each kind."""

    def __init__(self, batch_bytes_max=2**20):
        self.window = WorkWindow()
        self.window.fast_machines = ["config"]
        self.queue = ProposalQueue(batch_bytes_max, self.window)
        self.now, self.commands_run = 0.0, 0
        for kind in (PUT, SCAN, USERS):
            assert not self.write(kind)

    def add(self, client, submission, kind=PUT):
        self.queue.add(client, submission, Work(kind, 1, split_submission))

    def write(self, kind=PUT, size=10, slot_s=0.0001, apply_s=0.0):
        """Decide and apply one command. Return whether the load counted as light."""
        self.add(1, bytes(size), kind)
        batch = self.queue.take(self.now)
        self.queue.on_decided(batch)
        self.now, self.commands_run = self.now + slot_s, self.commands_run + 1
        self.queue.tick(self.now)
        self.queue.on_applied(apply_s, self.commands_run, self.now)
        return batch.charge is None


def test_batch_takes_every_submission_in_the_order_of_its_connection():
    leader = Leader()
    for client, submission in ((1, b"a"), (2, b"bb"), (1, b"ccc")):
        leader.add(client, submission)
    batch = leader.queue.take(leader.now)
    assert (batch.submissions, batch.sizes, batch.charge) == (
        [b"a", b"ccc", b"bb"],
        {1: 4, 2: 2},
        None,
    )
    assert not leader.queue
    assert leader.queue.waiting_clients() == [1, 2]
    leader.queue.on_decided(batch)
    assert (leader.queue.waiting_bytes, leader.queue.waiting_clients()) == (0, [])
    assert leader.window.is_empty(leader.now)


@pytest.mark.parametrize("kind", [USERS, ("config", b"new")])
def test_users_command_and_new_kind_are_charged(kind):
    leader = Leader()
    assert [leader.write(), leader.write(kind), leader.write()] == [True, False, True]


def test_kind_that_was_measured_as_slow_stays_charged_after_fast_ones():
    leader = Leader()
    assert leader.write(SCAN, apply_s=LIGHT_LOAD_APPLY_S)
    assert not leader.write(SCAN, apply_s=LIGHT_LOAD_APPLY_S)
    assert [leader.write(), leader.write(), leader.write(SCAN)] == [False, True, False]


def test_batch_after_a_slow_slot_is_charged():
    leader = Leader()
    assert [leader.write(slot_s=2 * WAIT_MAX_S), leader.write(), leader.write()] == [
        True,
        False,
        True,
    ]


def test_undecided_bytes_count_toward_the_limit():
    leader, is_light = Leader(), []
    for client in (1, 2, 3):
        leader.add(client, bytes(FAIR_SHARE_BYTES // 2))
        is_light.append(leader.queue.take(leader.now).charge is None)
    assert is_light == [True, True, False]


def test_load_is_not_light_while_a_heavy_writer_is_remembered():
    leader = Leader()
    assert [leader.write(size=2 * FAIR_SHARE_BYTES), leader.write()] == [False, False]
    leader.now += WRITER_CLASS_TTL_S
    assert leader.write()


def test_batch_never_exceeds_its_size_limit():
    leader = Leader(batch_bytes_max=15)
    for client in (1, 2):
        leader.add(client, bytes(10))
    assert len(leader.queue.take(leader.now).submissions) == 1
