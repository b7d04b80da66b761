"""Batched uploads: few round trips, with the results that single uploads would have."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest

from paxos.client.sync.wrappers import run_sync
from paxos.core.client.events import Refused, Unknown
from paxos.core.state_machine import CommandFailed
from paxos.edge import upload_recovery
from paxos.edge.batch_size import BYTES_MAX
from paxos.edge.conflicts import Rules
from paxos.edge.failures import StoreFailed
from paxos.errors import OutcomeUnknown, RequestRefused
from statemachines.config_copy.requests import outbox_page_query
from statemachines.edge_config import client
from statemachines.edge_config.mvcc import KEY, REVISION, VALUE
from tests.edge.upload_fakes import INTERNAL_PREFIX, Cluster, Edge

MARK = f"{INTERNAL_PREFIX}mark"


class MeteredCluster(Cluster):
    """A cluster that counts its link's traffic, and remembers every change of a user's key."""

    def __init__(self, seed=0, bytes_per_s=10**9):
        super().__init__(random.Random(seed))
        self.bytes_per_s = bytes_per_s
        self.batch_sizes = []
        self.traffic_bytes = 0
        self.changes = []
        self.before_command = self.before_query = lambda: None
        self.loses_next_response = False

    def apply(self, command):
        store = self.machine._store
        before = store.revision
        answer = super().apply(command)
        if store.revision > before:
            made = [new for new, _ in store.log[store.revision] if ".edge" not in new[KEY]]
            self.changes += [(new[KEY], new[VALUE], new[REVISION]) for new in made]
        return answer

    def compact(self):
        self.apply(client.compact_command(self.machine._store.revision))

    async def execute(self, machine, command):
        self.before_command()
        self.traffic_bytes += len(command)
        self.clock_s += len(command) / self.bytes_per_s
        return await super().execute(machine, command)

    async def query(self, machine, query, level):
        self.before_query()
        slot, data = await super().query(machine, query, level)
        self.traffic_bytes += len(data)
        return slot, data

    async def submit_many(self, machine, commands):
        self.batch_sizes.append(sum(map(len, commands)))
        self.clock_s += 0.1
        outcomes = await super().submit_many(machine, commands)
        if self.loses_next_response:
            self.loses_next_response = False
            self._errors["lost"] = OutcomeUnknown("lost")
            return [Unknown("lost")] * len(commands)
        return outcomes


def site_with(writes, **options):
    """Return a cluster, and an edge with a pending write for each key and value."""
    cluster = MeteredCluster(**options)
    edge = Edge(cluster)
    for key, value in writes:
        write(edge, key, value)
    return cluster, edge


def write(edge, key, value):
    edge.apply(client.delete_command(key) if value is None else client.put_command(key, value))


def numbered(count, key_count=None):
    return [(f"a/{n % (key_count or count)}", b"%d" % n) for n in range(count)]


def drain(edge):
    """Upload everything on one connection, and return the number of rounds."""
    uploader = edge.connect()
    for rounds in range(5000):
        if edge.head() is None:
            return rounds
        run_sync(uploader.send_next())
    pytest.fail("the outbox is blocked")


def warm_up(edge):
    """Return an uploader whose next batch has all pending writes, as after earlier batches."""
    uploader = edge.connect()
    uploader._batch_size.bytes_max = BYTES_MAX
    return uploader


def lose_batch(edge):
    edge.cluster.loses_next_response = True
    with pytest.raises(OutcomeUnknown):
        run_sync(warm_up(edge).send_next())


def reports(edge):
    return [(*item, each.revision) for each in edge.judged for item in each.wanted.items()]


def applied(cluster):
    return [change[:2] for change in cluster.changes]


@pytest.mark.parametrize(
    "writes",
    [numbered(600), numbered(600, 1), [("a/1", b"on"), ("a/1", None)] * 300],
    ids=["distinct keys", "one key", "deletions"],
)
def test_backlog_is_uploaded_in_few_batches_with_one_revision_per_write(writes):
    cluster, edge = site_with(writes)
    assert drain(edge) <= 11
    assert cluster.changes == [(*each, n) for n, each in enumerate(writes, 1)] == reports(edge)


def test_batches_stay_within_the_size_limit_on_a_fast_link():
    cluster, edge = site_with([(f"a/{n}", b"x" * 3000) for n in range(600)])
    drain(edge)
    assert BYTES_MAX <= max(cluster.batch_sizes) < BYTES_MAX + 3200


def test_batches_take_about_a_second_at_most_on_a_slow_link():
    cluster, edge = site_with(numbered(1000), bytes_per_s=8000)
    drain(edge)
    assert 2000 < max(cluster.batch_sizes) < 10_000


@pytest.mark.parametrize("period", [1, 2, 7])
def test_traffic_is_linear_in_the_number_of_conflicts(period):
    def traffic_bytes(count):
        cluster, edge = site_with(numbered(count))
        for key, _ in numbered(count)[::period]:
            cluster.apply(client.put_command(key, b"cluster"))
        drain(edge)
        assert [each.applied for each in edge.judged] == [n % period > 0 for n in range(count)]
        return cluster.traffic_bytes

    assert traffic_bytes(280) < 2.2 * traffic_bytes(140)


def interleave(cluster, position, command):
    """Apply another client's command just before the edge's command at ``position``."""
    commands = iter([None] * position + [command])
    cluster.before_command = lambda: (each := next(commands, None)) and cluster.apply(each)


def test_change_between_two_writes_of_a_batch_is_a_conflict():
    cluster, edge = site_with([("a/1", b"1"), ("a/1", b"2"), ("a/2", b"3")])
    interleave(cluster, 1, client.put_command("a/1", b"cluster"))
    run_sync(warm_up(edge).send_next())
    drain(edge)
    assert applied(cluster) == [("a/1", b"1"), ("a/1", b"cluster"), ("a/2", b"3")]
    assert [each.applied for each in edge.judged] == [True, False, True]


def test_conditional_write_conflicts_with_an_equal_value_written_during_a_batch():
    cluster, edge = site_with([("a/0", b"0")])
    revision = client.decode_put(edge.apply(client.put_command("a/1", b"1"))).revision
    edge.apply(client.compare_and_set_command("a/1", revision, b"2"))
    interleave(cluster, 2, client.put_command("a/1", b"1"))
    run_sync(warm_up(edge).send_next())
    drain(edge)
    assert [each.applied for each in edge.judged] == [True, True, False]


def test_write_that_is_too_large_only_within_a_batch_is_applied_alone():
    writes = [("a/1", b"x" * 600), ("a/1", b"y" * 600), ("a/2", b"z")]
    cluster, edge = site_with(writes)
    execute = cluster.execute

    async def limited(machine, command):
        if len(command) > 1000:
            raise RequestRefused(f"a command may have 1000 bytes, not {len(command)}")
        return await execute(machine, command)

    cluster.execute = limited
    run_sync(warm_up(edge).send_next())
    drain(edge)
    assert applied(cluster) == writes


def test_lost_response_is_recovered_from_the_end_of_the_history():
    cluster, edge = site_with(numbered(1500))
    drain(edge)
    for key, value in numbered(20, 3):
        write(edge, key, value)
    lose_batch(edge)
    cluster.traffic_bytes = 0
    assert drain(edge) == 1
    assert reports(edge) == cluster.changes
    assert cluster.traffic_bytes < 25_000


def test_lost_batch_that_is_larger_than_the_next_connections_is_recovered_after_compaction():
    cluster, edge = site_with(numbered(700))
    lose_batch(edge)
    cluster.compact()
    drain(edge)
    assert applied(cluster) == numbered(700)
    assert reports(edge) == cluster.changes


@pytest.mark.parametrize("value", [b"cluster", b"1", None])
def test_writes_after_a_compacted_batch_conflict_only_if_the_cluster_changed_their_key(value):
    cluster, edge = site_with([*numbered(3), ("a/0", b"again"), ("a/2", None), ("a/3", b"3")])
    lose_batch(edge)
    for key, _ in numbered(4):
        write(edge, key, b"later")
    write(cluster, "a/1", value)
    cluster.compact()
    drain(edge)
    assert [each.applied for each in edge.judged] == [True] * 6 + [True, False, True, True]
    assert len(cluster.changes) == 6 + 1 + 3


@pytest.mark.parametrize("position", range(6))
def test_compaction_while_the_history_is_read_repeats_no_write(position, monkeypatch):
    monkeypatch.setattr(upload_recovery, "HISTORY_PAGE_EVENTS_MAX", 2)
    cluster, edge = site_with(numbered(10))
    drain(edge)
    edge.rules = Rules({"": "site-wins"})
    for key, value in numbered(7):
        write(edge, key, value)
    lose_batch(edge)
    queries = iter(range(1000))
    cluster.before_query = lambda: next(queries) == position and cluster.compact()
    drain(edge)
    assert applied(cluster) == numbered(10) + numbered(7)


def test_lost_first_batch_is_recovered_after_the_mark_was_deleted():
    cluster, edge = site_with(numbered(3))
    lose_batch(edge)
    cluster.apply(client.delete_command(MARK))
    drain(edge)
    assert reports(edge) == cluster.changes


@pytest.mark.parametrize("lost", range(4))
def test_outcome_that_the_edge_fails_to_record_repeats_no_write(lost):
    cluster, edge = site_with(numbered(5))
    edge.rules = Rules({"": "site-wins"})
    submit_many = edge.submit_many

    async def lose_one(machine, commands):
        outcomes = await submit_many(machine, commands[:lost] + commands[lost + 1 :])
        edge._errors["full"] = RequestRefused("full")
        return [*outcomes[:lost], Refused("full"), *outcomes[lost:]]

    edge.submit_many = lose_one
    with pytest.raises(StoreFailed):
        run_sync(warm_up(edge).send_next())
    del edge.submit_many
    cluster.compact()
    drain(edge)
    assert applied(cluster) == numbered(5)


@pytest.mark.parametrize("seed", range(20))
def test_lossy_batches_with_compaction_are_applied_once_and_in_order(seed):
    cluster, edge = site_with([], seed=seed)
    rng, writes = cluster.rng, []
    cluster.trouble = 0.08
    for _ in range(30):
        for _ in range(rng.choice([0, 1, 8])):
            key = f"a/{rng.randrange(3)}"
            writes.append((key, rng.choice([b"on", b"off", None if edge.value(key) else b"on"])))
            write(edge, *writes[-1])
        if edge.head() is not None:
            with suppress(OutcomeUnknown):
                run_sync(warm_up(edge).send_next())
        while cluster.late and rng.random() < 0.5:
            cluster.apply(cluster.late.pop(rng.randrange(len(cluster.late))))
        if rng.random() < 0.5:
            edge.follow()
            cluster.compact()
    cluster.trouble = 0.0
    drain(edge)
    assert applied(cluster) == writes
    assert [each[:2] for each in reports(edge)] == writes


@pytest.mark.parametrize("fields", [(-1, 1), (0, "all")])
def test_malformed_query_for_pending_writes_is_rejected(fields):
    _, edge = site_with(numbered(1))
    with pytest.raises(CommandFailed):
        edge.machine.query(outbox_page_query(*fields))
