"""A backup waits for a node that lags, however far."""

from types import SimpleNamespace

import pytest

from paxos.client.admin.backup import wait_for_snapshot
from paxos.client.admin.requests import AdminRefused
from paxos.errors import NoReplicaReachable


def node_at(*slots):
    """Return the ``take_snapshot`` of a node that reaches these slots, and stays at the last."""
    remaining = iter(slots)

    async def take_snapshot():
        if not (through := next(remaining, slots[-1])):
            raise AdminRefused("nothing has been decided yet")
        return SimpleNamespace(through=through)

    return take_snapshot


async def test_backup_waits_for_a_node_that_has_applied_nothing(autojump_clock):
    assert (await wait_for_snapshot(3, node_at(0, 0, 2, 3), "db-1", 60)).through == 3


async def test_node_that_stays_empty_is_reported_as_behind(autojump_clock):
    with pytest.raises(NoReplicaReachable, match="db-1 is at slot 0, behind slot 3"):
        await wait_for_snapshot(3, node_at(0), "db-1", 60)


async def test_backup_of_an_empty_cluster_is_refused(autojump_clock):
    with pytest.raises(AdminRefused, match="nothing has been decided"):
        await wait_for_snapshot(0, node_at(0), "db-1", 60)
