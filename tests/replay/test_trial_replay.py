"""The trial replay of a hand-written state machine leaves no trace in the node that then starts."""

from __future__ import annotations

import json

import pytest
import trio

from paxos.core.errors import MachineIncompatible
from paxos.replay import lost_results
from paxos.replay.record import RESULTS_FILE_NAME
from paxos.replay.recorder import ResultsRecorder
from tests.replay import shop


class Tally:
    """Its results say nothing of its state. ``applied`` is a metric, and no part of that state."""

    def __init__(self):
        self.counts, self.applied = {}, 0

    def apply(self, command, at):
        self.counts[command.decode()] = self.counts.get(command.decode(), 0) + 1
        self.applied += 1
        return b"ok"

    def query(self, query):
        return b"%d" % self.counts[query.decode()]

    def snapshot(self):
        return [json.dumps(self.counts).encode()]

    def restore(self, chunks):
        self.counts = json.loads(b"".join(chunks))


class MergingTally(Tally):
    def restore(self, chunks):
        self.counts.update(json.loads(b"".join(chunks)))


class PaddingTally(Tally):
    def restore(self, chunks):
        self.counts = {"added by restore": 0} | json.loads(b"".join(chunks))


def count(made, make, writes=0):
    async def run():
        async with shop.running(made, make) as (node,):
            for _ in range(writes):
                await node.client.submit("shop", b"a")
            return int((await node.client.read("shop", b"a")).data)

    return trio.run(run)


@pytest.fixture
def no_state_digests(monkeypatch):
    """That is the case for a large state, unless its node stops in an orderly way."""
    monkeypatch.setattr(ResultsRecorder, "_record_state_digests", lambda *_: None)


@pytest.mark.usefixtures("no_state_digests")
def test_restore_that_keeps_old_state_is_refused_without_a_state_digest(tmp_path):
    made = shop.create_cluster(tmp_path)
    assert count(made, MergingTally, writes=1) == 1
    with pytest.raises(MachineIncompatible, match=r"'shop' needs a restore\(\) that replaces"):
        count(made, MergingTally)
    assert count(made, Tally) == 1


@pytest.mark.usefixtures("no_state_digests")
def test_restore_that_merely_normalizes_the_state_is_accepted(tmp_path):
    made = shop.create_cluster(tmp_path)
    count(made, PaddingTally, writes=1)
    assert count(made, PaddingTally) == 1


def test_same_code_starts_after_a_power_failure_although_the_trial_changes_a_metric(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(lost_results.LostResults, "close", lambda _: None)
    made = shop.create_cluster(tmp_path)
    results = made.data_directory(1) / RESULTS_FILE_NAME
    count(made, Tally, writes=1)
    durable = results.read_bytes()
    count(made, Tally, writes=1)
    results.write_bytes(durable)
    monkeypatch.setattr(lost_results, "read_boot_id", lambda: "another boot")
    assert count(made, Tally) == 2
