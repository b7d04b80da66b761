"""A node that has lost its majority refuses the reads that would show unconfirmed results."""

from __future__ import annotations

from itertools import combinations

import pytest

from jepsen_like.deploy_sim.cluster import APP, CLIENT, STORE
from paxos.core.events import ReadsRequested
from paxos.core.messages import FreshRead, Level, Status
from paxos.core.serving.confirmation.gate import ISOLATION_TEXT
from tests.core.serving.confirming_cluster import Cluster, done, make_active

NOTICE_HEARTBEATS = 6
"""An election timeout, and the time for a leader to step down and say so."""


def fresh_read(cluster, node, max_age_s):
    number = next(cluster._numbers)
    read = FreshRead(number, Level.LINEARIZABLE, APP, b"", 0, int(max_age_s * 1e6))
    cluster.handle(node, ReadsRequested([(CLIENT, read)]))
    return number


def stale_reads(cluster, node):
    return [fresh_read(cluster, node, 600), cluster.read(node, Level.SESSION)]


def outcomes(cluster, numbers):
    return [cluster.outcome(each) for each in numbers]


def write_unconfirmed(cluster, command=b"."):
    """Give every node a known staleness, and then a result that nobody confirms."""
    for node in cluster.codes:
        fresh_read(cluster, node, 0)
    cluster.wait(1)
    cluster.loses_votes = True
    number = cluster.write(command)
    cluster.wait(1)
    return number


def cut_off(cluster, *nodes):
    links = combinations(cluster.codes, 2)
    cluster.broken_links = {(a, b) for a, b in links if (a in nodes) != (b in nodes)}
    cluster.reconnect()


def assert_refused(cluster, numbers, *causes):
    for status, text in outcomes(cluster, numbers):
        assert status == Status.REFUSED
        assert all(cause in text.decode() for cause in (ISOLATION_TEXT, *causes))


@pytest.mark.parametrize("parts", ["vv", "vvv", "vvvv", "vvvvv"])
@pytest.mark.parametrize("role", ["first", "second"])
def test_isolated_node_refuses_unconfirmed_reads_once_it_knows(parts, role):
    cluster = make_active(parts)
    node = getattr(cluster, role)
    write_unconfirmed(cluster)
    cut_off(cluster, *([cluster.first, cluster.second] if len(parts) > 3 else [node]))
    early = stale_reads(cluster, node)
    cluster.wait(1)
    assert outcomes(cluster, early) == [None, None]
    assert cluster.replicas[node].queries.query_directly(APP, b"", "") is None
    cluster.wait(NOTICE_HEARTBEATS)
    assert_refused(cluster, early + stale_reads(cluster, node), f"n{node} ", 'level="local"')
    assert cluster.replicas[node].queries.query_directly(APP, b"", "") is None
    assert cluster.outcome(cluster.read(node, Level.LOCAL)) == done(b".")
    assert cluster.outcome(cluster.read(node, Level.SESSION, STORE)) == done(b"")
    assert cluster.traces.deviation is None


def test_isolated_node_answers_stale_reads_from_confirmed_results():
    cluster = make_active()
    fresh_read(cluster, cluster.second, 0)
    cluster.ask()
    cut_off(cluster, cluster.second)
    cluster.wait(NOTICE_HEARTBEATS)
    assert outcomes(cluster, stale_reads(cluster, cluster.second)) == [done(b".")] * 2


@pytest.mark.parametrize("is_deploying", [False, True])
def test_isolated_node_without_the_policy_shows_only_what_could_leave_before(is_deploying):
    cluster = Cluster()
    if is_deploying:
        cluster.deploy(cluster.third, b"a")
        cluster.wait(3)
    write_unconfirmed(cluster)
    cut_off(cluster, cluster.second)
    cluster.wait(NOTICE_HEARTBEATS)
    reads = stale_reads(cluster, cluster.second)
    if is_deploying:
        assert_refused(cluster, reads)
    else:
        assert outcomes(cluster, reads) == [done(b".")] * 2


def test_isolated_node_releases_no_command_watch_or_linearizable_read():
    cluster = make_active()
    node = cluster.first
    waiting = [cluster.watch(node, b""), write_unconfirmed(cluster)]
    reads = [cluster.read(node), fresh_read(cluster, node, 0)]
    cluster.wait()
    cut_off(cluster, node)
    cluster.wait(NOTICE_HEARTBEATS)
    waiting.append(cluster.watch(node, b""))
    assert outcomes(cluster, waiting) == [None] * 3
    assert_refused(cluster, reads, f"n{node} ", "reconnect")
    cluster.loses_votes = False
    cut_off(cluster)
    cluster.wait(3)
    assert outcomes(cluster, waiting) == [done(b".")] * 3


def test_isolated_node_keeps_the_staleness_bound():
    cluster = make_active()
    write_unconfirmed(cluster)
    cut_off(cluster, cluster.second)
    cluster.wait(NOTICE_HEARTBEATS)
    status, text = cluster.outcome(fresh_read(cluster, cluster.second, 0.2))
    assert status == Status.REFUSED
    assert b"hears no leader" in text


def test_reads_wait_again_when_the_majority_returns():
    cluster = make_active()
    write_unconfirmed(cluster)
    cut_off(cluster, cluster.second)
    cluster.wait(NOTICE_HEARTBEATS)
    cut_off(cluster)
    cluster.wait(2)
    reads = stale_reads(cluster, cluster.second)
    cluster.wait(NOTICE_HEARTBEATS)
    assert outcomes(cluster, reads) == [None, None]


def test_follower_that_hears_only_the_leader_is_not_isolated():
    cluster = make_active("vvvvv")
    write_unconfirmed(cluster)
    links = combinations(cluster.codes, 2)
    cluster.broken_links = {e for e in links if cluster.second in e and cluster.first not in e}
    cluster.reconnect()
    reads = stale_reads(cluster, cluster.second)
    cluster.wait(NOTICE_HEARTBEATS)
    assert outcomes(cluster, reads) == [None, None]
    cluster.loses_votes = False
    cluster.wait(3)
    assert outcomes(cluster, reads) == [done(b".")] * 2


def test_restarted_node_waits_an_election_timeout_for_its_peers():
    cluster = make_active()
    write_unconfirmed(cluster)
    cluster.write(b".")  # its record carries the watermark of the first
    cluster.wait()
    cut_off(cluster, cluster.second)
    cluster.deploy(cluster.second, cluster.codes[cluster.second])
    read = cluster.read(cluster.second, Level.SESSION)
    cluster.wait(2)
    assert cluster.outcome(read) is None
    cluster.wait(3)
    assert_refused(cluster, [read])
