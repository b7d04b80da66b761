"""A change that removes voters is reported only once no restart can need the former ones."""

from __future__ import annotations

import pytest

from jepsen_like.deploy_sim.cluster import make_configuration
from paxos.core.effects import SaveSnapshot
from paxos.core.events import SnapshotNotSaved
from paxos.core.messages import Reconfigure, Status
from paxos.core.serving.confirmation.former_voters import SNAPSHOT_RETRY_HEARTBEATS
from tests.core.serving.confirming_cluster import Cluster


class FillableCluster(Cluster):
    is_full = False
    failed_snapshots = 0

    def apply_snapshot_effect(self, node, effect):
        if self.is_full and isinstance(effect, SaveSnapshot):
            self.failed_snapshots += 1
            self._pending_events.append((node, SnapshotNotSaved(effect.snapshot.head.through)))
        else:
            super().apply_snapshot_effect(node, effect)

    def shrink_to(self, parts):
        self.ask()
        self.send_admin(self.leader, Reconfigure(2, make_configuration(parts, version=2)))

    def settles_within(self, heartbeats):
        for _ in range(heartbeats):
            self.wait(1)
            if Status.DONE in [each.status for each in self.admin_responses()]:
                return True
        return False


@pytest.mark.parametrize("parts", ["v--", "-v-", "--v"])
def test_last_voter_serves_after_a_power_failure_at_the_report(parts):
    cluster = FillableCluster("vvv", is_default=True)
    cluster.is_full = True
    cluster.shrink_to(parts)
    assert not cluster.settles_within(SNAPSHOT_RETRY_HEARTBEATS // 2)
    assert 0 < cluster.failed_snapshots <= len(parts)
    cluster.is_full = False
    assert cluster.settles_within(SNAPSHOT_RETRY_HEARTBEATS)
    for node in (1, 2, 3):
        cluster.kill(node)
    cluster.records.clear()  # they are not fsynced
    last = parts.index("v") + 1
    cluster.deploy(last, cluster.codes[last])
    cluster.wait(25)
    assert cluster.ask()[0] == Status.DONE


@pytest.mark.parametrize(
    ("before", "after", "survivors"),
    [("vvvl", "v-vv", (3, 4)), ("vvvl", "-vvv", (2, 4)), ("vvvvv", "vvv--", (2, 3))],
)
def test_any_new_majority_serves_after_a_power_failure_at_the_report(before, after, survivors):
    cluster = FillableCluster(before, is_default=True)
    cluster.shrink_to(after)
    assert cluster.settles_within(SNAPSHOT_RETRY_HEARTBEATS)
    cluster.cut_power(*cluster.codes)
    for node in survivors:
        cluster.deploy(node, cluster.codes[node])
    cluster.wait(25)
    assert cluster.ask()[0] == Status.DONE
