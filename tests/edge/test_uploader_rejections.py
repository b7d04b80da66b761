"""No acknowledged write blocks an edge's later writes, whatever the cluster refuses."""

from __future__ import annotations

import json
import random

import msgpack
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from trio.testing import trio_test

from paxos.client.sync.wrappers import run_sync
from paxos.core.client.protocol import ClientOptions
from paxos.core.state_machine import CommandFailed, Stamp
from paxos.edge.saved_conflicts import read_conflict
from paxos.errors import OutcomeUnknown, RequestForbidden, RequestRefused
from statemachines.common.quota import QUOTA_EXCEEDED_PREFIX
from statemachines.config_copy.machine import UPLOAD_BYTES_MAX
from statemachines.edge_config import client
from statemachines.edge_config import format as fmt
from statemachines.edge_config.machine import EdgeConfig
from tests.edge import loopback
from tests.edge.upload_fakes import Cluster, Edge

MIB = 1024 * 1024


class LimitedCluster(Cluster):
    """A cluster whose client refuses long commands, as the real client does."""

    def __init__(self, command_bytes_max=2 * MIB, value_bytes_max=MIB, seed=0):
        super().__init__(random.Random(seed))
        self.machine = EdgeConfig(fmt.EdgeConfigLimits(value_bytes_max=value_bytes_max))
        self.command_bytes_max = command_bytes_max
        self.failure = None

    async def execute(self, machine, command):
        if self.failure is not None:
            raise self.failure
        if len(command) > self.command_bytes_max:
            most = self.command_bytes_max
            raise RequestRefused(f"a command may have {most} bytes, not {len(command)}")
        return await super().execute(machine, command)


def drain(edge):
    for _ in range(200):
        if edge.head() is None:
            return
        edge.send()
    pytest.fail("the outbox is blocked")


def stored(cluster, key):
    item = client.decode_get(cluster.machine.query(client.get_query(key))).item
    return None if item is None else item.value


def saved(cluster, result):
    cluster.trouble = 0.0
    return run_sync(read_conflict(client.EdgeConfigClient(cluster), result.kept_as))


def transaction(values):
    return client.transaction_command((), [client.Put(*each) for each in values.items()])


def spread(size, count, key_bytes):
    """Return ``count`` keys of ``key_bytes`` each, whose values have ``size`` bytes in total."""
    return {f"a/{n}".ljust(key_bytes, "k"): b"x" * (size // count) for n in range(count)}


def test_upload_limit_is_the_default_command_limit():
    assert ClientOptions().command_bytes_max == UPLOAD_BYTES_MAX


@pytest.mark.parametrize(("count", "key_bytes"), [(2, 5), (3, 1024), (126, 8), (126, 1024)])
def test_largest_write_that_an_edge_accepts_is_applied_as_written(count, key_bytes):
    def attempt(size):
        edge = Edge(LimitedCluster())
        at = Stamp(1, 0, 0)
        edge.machine.apply(transaction(spread(size, count, key_bytes)), at)
        return edge

    low, high = MIB, 2 * MIB
    while high - low > 1:
        middle = (low + high) // 2
        try:
            attempt(middle)
            low = middle
        except CommandFailed:
            high = middle
    with pytest.raises(CommandFailed, match=r"too large for a write at an edge.*split it"):
        attempt(high)
    assert low > 2 * MIB - 3 * count * key_bytes - 16 * 1024
    edge = attempt(low)
    drain(edge)
    assert [each.applied for each in edge.judged] == [True]


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(
    limits=st.sampled_from([(2 * MIB, MIB), (64 * 1024, MIB), (2 * MIB, 10_000)]),
    writes=st.lists(
        st.tuples(st.sampled_from([0.001, 0.99, 1.0, 1.5]), st.sampled_from([2, 3, 20])),
        min_size=1,
        max_size=3,
    ),
    is_conflict=st.booleans(),
    seed=st.integers(0, 100),
)
@example(limits=(2 * MIB, MIB), writes=[(1.0, 2)], is_conflict=False, seed=0)
def test_every_accepted_write_is_applied_or_fully_saved_as_a_conflict(
    limits, writes, is_conflict, seed
):
    cluster = LimitedCluster(*limits, seed)
    edge = Edge(cluster, feature=1)  # below the level that limits the size, like an older directory
    made = []
    for share, count in writes:
        values = spread(min(int(share * limits[0]), 2 * MIB - 200, MIB * count), count, 5)
        if sum(len(value) for each in (*made, values) for value in each.values()) < 3.9 * MIB:
            edge.apply(transaction(values))
            made.append(values)
    edge.apply(client.put_command("a/after", b"small"))
    if is_conflict:
        cluster.apply(client.put_command("a/0kk", b"cluster"))
    cluster.trouble = 0.002
    drain(edge)
    assert stored(cluster, "a/after") == b"small"
    assert edge.judged[-1].applied
    for result in edge.judged[:-1]:
        assert result.wanted in made
        if not result.applied:
            assert saved(cluster, result) == result.wanted
    assert len(edge.judged) > len(made)


def test_write_whose_keys_exceed_the_command_limit_is_saved_as_a_conflict():
    cluster = LimitedCluster(command_bytes_max=16 * 1024)
    edge = Edge(cluster)
    values = spread(126, 126, 1024)
    edge.apply(transaction(values))
    drain(edge)
    assert saved(cluster, edge.judged[0]) == values


@pytest.mark.slow
@trio_test
async def test_edge_replicates_the_largest_transaction_that_the_cluster_accepts(tmp_path):
    size = 2 * MIB - len(transaction(spread(128 * 300, 128, 8))) + 128 * 300
    values = spread(size, 128, 8)
    async with (
        loopback.Cluster(tmp_path / "cluster").up() as cluster,
        loopback.edge_client(cluster.urls[0], tmp_path / "edge", ["a/"], rate=10**9) as edge,
    ):
        await cluster.execute("config", transaction(values))
        await cluster.config.put("a/after", 1)
        await loopback.wait_for_value(edge, "a/after", 1, "a/")
        assert len(await edge.config.list("a/")) == 129


def test_write_with_invalid_json_is_saved_as_a_conflict():
    cluster = LimitedCluster()
    edge = Edge(cluster)
    edge.apply(msgpack.packb((fmt.FORMAT, fmt.PUT, "a/1", b"{", fmt.JSON)))
    edge.apply(client.put_command("a/2", b"next"))
    drain(edge)
    assert saved(cluster, edge.judged[0]) == {"a/1": b"{"}
    assert stored(cluster, "a/2") == b"next"


@pytest.mark.parametrize("merged", [b"x" * 2 * MIB, float("nan")], ids=["long", "not JSON"])
def test_write_is_saved_as_a_conflict_if_its_resolver_returns_an_invalid_value(merged):
    cluster = LimitedCluster()
    edge = Edge(cluster)
    edge.rules = type(edge.rules)({"": lambda conflict: conflict.put(merged)})
    edge.apply(client.put_command("a/1", b"site"))
    cluster.apply(client.put_command("a/1", b"cluster"))
    drain(edge)
    assert saved(cluster, edge.judged[0]) == {"a/1": b"site"}
    assert json.loads(stored(cluster, edge.judged[0].kept_as)).keys() == {"a/1"}


@pytest.mark.parametrize(
    "error",
    [
        RequestRefused("it was not accepted before the deadline: no leader"),
        CommandFailed(f"{QUOTA_EXCEEDED_PREFIX}the state has reached its limit"),
        RequestForbidden("not allowed: site-7 has no rights in this cluster", 1),
        OutcomeUnknown("no answer"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_write_stays_pending_on_a_transient_error(error):
    cluster = LimitedCluster()
    edge = Edge(cluster)
    edge.apply(client.put_command("a/1", b"site"))
    cluster.failure = error
    try:
        edge.send()
    except type(error):
        assert not edge.judged
    cluster.failure = None
    drain(edge)
    assert [each.applied for each in edge.judged] == [True]
