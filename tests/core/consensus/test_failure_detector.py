"""Slow is not dead: busy nodes and slow links keep the leader, and every excuse is bounded."""

from __future__ import annotations

import pytest

from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.failure_detector import (
    BUSY_TIMEOUT_FACTOR,
    LINK_BYTES_PER_S_MIN,
    PROBE_TIMEOUT_FACTOR,
    STALL_TIMEOUT_FACTOR,
    SUSPICION_TIMEOUT_FACTOR,
    FailureDetector,
)
from paxos.core.consensus.proposer import Phase
from paxos.core.consensus.send_filter import PROMISE_DELAY_FACTOR
from paxos.core.events import PeerConnected, PeerDisconnected, Received, Receiving, Stalled
from paxos.core.ids import Instant, Voter
from paxos.core.limits import DEFAULT_TIMING, Limits
from paxos.core.messages import (
    Accept,
    Busy,
    CatchUp,
    Decided,
    Heartbeat,
    HeartbeatAnswer,
    Prepare,
    Promise,
    Submit,
)
from paxos.core.serving.backlog import SLICE_MAX_S
from paxos.core.serving.host import SLICE_S
from tests.core.slow_code import HostedCluster, request

TIMEOUT_S = DEFAULT_TIMING.election_timeout_s


class Cluster(HostedCluster):
    def __init__(self, **options):
        super().__init__(**options)
        self.ballot = self.replicas[self.leader].proposer.ballot
        self._writes = 0
        for replica in self.replicas.values():
            replica.role_changes.clear()

    def write(self, seconds=0.0, size=0):
        self._writes += 1
        command = request("Add", seconds, "x" * size)
        self.submit(self.leader, 1, Submit(self.session, self._writes, 0, "c", (command,)))

    def send(self, source, target, message):
        self.handle(target, Received(self.identity[source], message))

    def reasons(self, is_campaign):
        changes = [each for replica in self.replicas.values() for each in replica.role_changes]
        return [reason for kind, _, reason in changes if kind is is_campaign]

    def block_leader(self, seconds_max):
        """Keep the leader in user code. Return how long it takes until another node leads."""
        blocked, start = self.replicas.pop(self.leader), self.now.monotonic
        while not self.leaders() and self.now.monotonic < start + seconds_max:
            for send in blocked.busy_messages():
                self.send(self.leader, send.to, send.message)
            self.run(0.1)
        return self.now.monotonic - start

    def block_follower(self, seconds_max, slow_links=()):
        """Keep a follower in user code. Return how long it takes until the leader steps down."""
        blocked, start = self.replicas.pop(self.follower), self.now.monotonic
        while not self.reasons(False) and self.now.monotonic < start + seconds_max:
            for send in blocked.busy_messages():
                if send.to in self.replicas:
                    self.send(self.follower, send.to, send.message)
            self.run_on_slow_links(0.05, slow_links)
        return self.now.monotonic - start

    def run_on_slow_links(self, seconds, links):
        """Let nothing but parts of a frame arrive on ``links``. Return the delayed messages."""
        delayed, end = [], self.now.monotonic + seconds
        while self.now.monotonic < end:
            for source, target in links:
                self.handle(target, Receiving(self.identity[source]))
            self.advance(0.1)
            self.settle(lambda each: (each.source, each.target) not in links)
            delayed, self.messages = delayed + self.messages, []
        return delayed

    @property
    def uplinks(self):
        return [(self.leader, self.follower), (self.leader, self.other)]

    @property
    def slow_network(self):
        """The links that carry values or probes."""
        return [*self.uplinks, (self.follower, self.other), (self.other, self.follower)]


def count(messages, kind):
    return sum(isinstance(each.message, kind) for each in messages)


def test_stall_of_all_nodes_causes_no_election():
    cluster = Cluster()
    cluster.now = Instant(cluster.now.monotonic + 5.0, cluster.now.wall + 5_000_000)
    for node in cluster.replicas:
        cluster.handle(node, Stalled(4.9))
    cluster.run(2.0)
    assert cluster.reasons(True) == cluster.reasons(False) == []


def test_leader_that_hangs_alone_is_replaced_although_it_is_busy():
    cluster = Cluster()
    assert 2 * TIMEOUT_S <= cluster.block_leader(10.0) <= 4 * TIMEOUT_S
    reason = f"leader n{cluster.leader} is stuck in user code"
    assert reason in cluster.reasons(True)


def test_host_is_asked_to_disconnect_a_busy_leader_once_it_is_replaced():
    cluster = Cluster()
    cluster.block_leader(10.0)
    for node, replica in cluster.replicas.items():
        cluster.send(cluster.leader, node, Busy(cluster.ballot, 0))
        assert replica.replaced_peers == {cluster.leader}


def test_busy_leader_is_excused_for_twice_the_time_of_its_command_here():
    cluster = Cluster()
    cluster.write(seconds=2.0)
    cluster.settle()
    assert cluster.machine(cluster.follower).count == 0  # only Busy tells it of the decision
    assert 4.0 + 2 * TIMEOUT_S <= cluster.block_leader(10.0) <= 4.0 + 4 * TIMEOUT_S
    assert cluster.machine(cluster.follower).count == 1


@pytest.mark.parametrize(("follower_s", "pause_s"), [(3.0, 1.0), (5.0, 2.5), (60.0, 3.5)])
def test_next_long_command_waits_for_a_slower_follower_but_not_forever(follower_s, pause_s):
    cluster = Cluster()
    cluster.write(seconds=3.0)
    cluster.settle()
    began = cluster.now.monotonic
    cluster.now = Instant(began + 3.0, cluster.now.wall + 3_000_000)
    for node in cluster.replicas:
        cluster.handle(node, Stalled(2.9))
    cluster.write(seconds=3.0)
    while cluster.machine(cluster.leader).count == 1:
        if cluster.now.monotonic < began + follower_s:
            cluster.send(cluster.follower, cluster.leader, Busy(BALLOT_ZERO, 0))
        cluster.run(0.1)
    assert cluster.now.monotonic - began - 3.0 == pytest.approx(pause_s, abs=0.25)
    assert cluster.reasons(True) == cluster.reasons(False) == []


def test_excuses_do_not_add_up_while_the_leader_responds():
    cluster = Cluster()
    for _ in range(100):
        cluster.write(seconds=0.2)
        cluster.run(0.1)
    assert cluster.block_leader(10.0) <= 0.4 + 4 * TIMEOUT_S


def test_busy_is_sent_only_to_connected_peers():
    cluster = Cluster()
    leader, follower = cluster.replicas[cluster.leader], cluster.replicas[cluster.follower]
    assert {send.message.ballot for send in leader.busy_messages()} == {cluster.ballot}
    assert [send.message for send in follower.busy_messages()] == [Busy(), Busy()]
    for node in (cluster.follower, cluster.other):
        cluster.handle(cluster.leader, PeerDisconnected(cluster.identity[node]))
    cluster.handle(cluster.leader, Receiving(cluster.identity[cluster.follower]))
    assert leader.busy_messages() == []
    assert count(cluster.messages, Busy) == 0


def test_watermark_of_a_ballot_that_the_sender_does_not_own_is_dropped():
    cluster = Cluster()
    cluster.write()
    cluster.deliver(lambda each: each.target == cluster.follower)
    follower = cluster.replicas[cluster.follower]
    through = follower.learner.decided_through
    cluster.send(cluster.other, cluster.follower, Busy(cluster.ballot, through + 1))
    cluster.send(cluster.other, cluster.follower, Busy(Ballot(99, cluster.other), through + 1))
    assert follower.learner.decided_through == through


@pytest.mark.parametrize("is_preempted", [False, True])
def test_candidate_that_receives_a_slow_promise_postpones_other_campaigns(is_preempted):
    cluster = Cluster()
    del cluster.replicas[cluster.leader]
    voter = cluster.replicas[cluster.follower]
    ballot = Ballot(cluster.ballot.round + 1, cluster.other)
    promised = ballot._replace(round=ballot.round + is_preempted)
    cluster.send(cluster.other, cluster.follower, Prepare(promised, 0))
    for _ in range(50):
        cluster.send(cluster.other, cluster.follower, Busy(ballot, is_candidate=True))
        cluster.advance(0.1)
        cluster.messages.clear()
    assert voter.elector.is_campaign_due == is_preempted


def test_candidate_on_a_slow_link_keeps_its_ballot_and_tells_every_peer():
    cluster = Cluster()
    del cluster.replicas[cluster.leader]
    candidates = []
    while not candidates:
        cluster.advance(0.01)
        cluster.settle(lambda each: not isinstance(each.message, Prepare))
        candidates = [n for n, r in cluster.replicas.items() if r.proposer.phase is Phase.PREPARING]
    candidate = cluster.replicas[candidates[0]]
    (voter,) = set(cluster.replicas) - {candidates[0]}
    for _ in range(50):
        cluster.send(voter, candidates[0], Busy())
        cluster.advance(0.1)
        cluster.messages.clear()
    assert not candidate.elector.is_campaign_due
    cluster.handle(candidates[0], Receiving(cluster.identity[voter]))
    notice = Busy(candidate.proposer.ballot, is_candidate=True)
    told = {each.target for each in cluster.messages if each.message == notice}
    assert told == {voter, cluster.leader}


def test_slow_links_cause_no_election_and_no_second_copy():
    cluster = Cluster()
    cluster.write(size=900_000)
    cluster.messages = delayed = cluster.run_on_slow_links(8.0, cluster.slow_network)
    assert count(delayed, Accept) == 2
    cluster.run(1.0)
    assert cluster.machine(cluster.follower).count == 1
    assert cluster.reasons(True) == cluster.reasons(False) == []


@pytest.mark.parametrize("size", [0, 10_000])
def test_leader_waits_for_a_busy_quorum_by_the_size_of_its_values_but_not_forever(size):
    cluster = Cluster()
    cluster.write(size=size)
    excused_s = BUSY_TIMEOUT_FACTOR * TIMEOUT_S + size / LINK_BYTES_PER_S_MIN
    cluster.run_on_slow_links(excused_s, cluster.slow_network)
    assert cluster.reasons(False) == []
    cluster.run_on_slow_links(STALL_TIMEOUT_FACTOR * TIMEOUT_S + 0.5, cluster.slow_network)
    assert "has made no progress" in cluster.reasons(False)[0]


@pytest.mark.parametrize("transfer_s", [0.0, 35.0])
def test_wait_for_a_hung_follower_depends_on_neither_size_nor_an_earlier_transfer(transfer_s):
    cluster = Cluster()
    cluster.stop(cluster.other)
    cluster.write(size=900_000)
    cluster.run_on_slow_links(transfer_s, cluster.uplinks[:1])
    expected_s = (BUSY_TIMEOUT_FACTOR + STALL_TIMEOUT_FACTOR) * TIMEOUT_S
    assert cluster.block_follower(40.0) == pytest.approx(expected_s, abs=2 * TIMEOUT_S)
    assert "has made no progress" in cluster.reasons(False)[0]


def test_hung_follower_does_not_shorten_the_wait_for_a_transfer_to_another():
    cluster = Cluster()
    cluster.write(size=900_000)
    assert cluster.block_follower(40.0, cluster.uplinks[1:]) >= 40.0


def test_busy_says_that_the_node_is_receiving():
    cluster = Cluster()
    cluster.handle(cluster.follower, Receiving(cluster.identity[cluster.leader]))
    sent = [m for *_, m in cluster.messages if isinstance(m, Busy)]
    assert sent == [Busy(is_receiving=True)]


def test_followers_with_fast_links_replace_a_leader_with_a_slow_uplink():
    cluster = Cluster()
    cluster.write(size=900_000)
    cluster.run_on_slow_links(PROBE_TIMEOUT_FACTOR * TIMEOUT_S, cluster.uplinks)
    assert cluster.reasons(True) == []
    # This harness delays a probe by one step, which suggests 6.4 s for the largest submission.
    cluster.run_on_slow_links(6.0, cluster.uplinks)
    assert cluster.reasons(True) == [f"leader n{cluster.leader} has a slow link"]
    assert set(cluster.leaders()) < {cluster.follower, cluster.other}


@pytest.mark.parametrize("size", [10, 900_000])
def test_replaced_leader_reconnects_once_if_its_queues_are_long(size):
    cluster = Cluster()
    cluster.write(size=size)
    cluster.run_on_slow_links(10.0, cluster.uplinks)
    expected = [cluster.follower, cluster.other] if size > 10 else []
    assert sorted(cluster.replicas[cluster.leader].blocked_peers) == expected


def step_down_amid_a_transfer():
    cluster = Cluster()
    cluster.write(size=900_000)
    cluster.run(TIMEOUT_S + 0.3, lambda each: each.source == each.target)
    cluster.messages.clear()
    assert cluster.leaders() == []
    return cluster


def is_prepare_answered(cluster):
    cluster.messages.clear()
    cluster.send(cluster.follower, cluster.leader, Prepare(Ballot(99, cluster.follower), 0))
    return count(cluster.messages, Promise) > 0


def test_former_leader_discards_its_queues_before_it_has_a_successor():
    cluster = step_down_amid_a_transfer()
    assert sorted(cluster.replicas[cluster.leader].blocked_peers) == [
        cluster.follower,
        cluster.other,
    ]


def test_former_leader_sends_discarded_values_only_to_a_candidate_that_keeps_asking():
    cluster = step_down_amid_a_transfer()
    cluster.advance(5.0)
    assert not is_prepare_answered(cluster)
    cluster.advance(PROMISE_DELAY_FACTOR * TIMEOUT_S - 0.1)
    assert not is_prepare_answered(cluster)
    cluster.advance(0.2)
    assert is_prepare_answered(cluster)


@pytest.mark.parametrize("is_needed", [False, True])
def test_former_leader_delays_its_promise_in_only_one_election(is_needed):
    cluster = step_down_amid_a_transfer()
    if is_needed:
        cluster.stop(cluster.other)
    cluster.run((PROMISE_DELAY_FACTOR + 3) * TIMEOUT_S)
    assert len(cluster.leaders()) == 1
    assert is_prepare_answered(cluster)


def test_queue_to_a_stopped_peer_does_not_delay_the_promise_to_another():
    cluster = Cluster()
    cluster.stop(cluster.other)
    cluster.write(size=900_000)
    cluster.run(1.0)
    cluster.run(TIMEOUT_S + 0.3, lambda each: each.source == each.target)
    assert cluster.replicas[cluster.leader].blocked_peers == [cluster.other]
    assert is_prepare_answered(cluster)


def test_one_follower_on_a_slow_link_does_not_depose_the_leader():
    cluster = Cluster()
    cluster.write(size=900_000)
    cluster.run_on_slow_links(10.0, cluster.uplinks[:1])
    assert cluster.reasons(True) == cluster.reasons(False) == []
    assert cluster.machine(cluster.follower).count == 1  # from the other follower


def test_follower_without_another_quorum_keeps_a_slow_leader():
    cluster = Cluster()
    cluster.write(size=900_000)
    cluster.run_on_slow_links(3.0, cluster.slow_network)
    cluster.stop(cluster.other)
    cluster.handle(cluster.follower, PeerDisconnected(cluster.identity[cluster.other]))
    cluster.run_on_slow_links(10.0, cluster.uplinks[:1])
    assert cluster.replicas[cluster.follower].leader(cluster.now) == cluster.leader
    assert cluster.reasons(False) == []


def test_followers_with_fast_links_stop_waiting_for_the_promises_of_a_slow_candidate():
    cluster = Cluster()
    del cluster.replicas[cluster.leader]
    busy = Busy(Ballot(cluster.ballot.round + 1, cluster.leader), is_candidate=True)
    for step in range(40):
        for node in cluster.replicas:
            cluster.send(cluster.leader, node, busy)
        cluster.run(0.1)
        assert step > 20 or not cluster.reasons(True)
    assert len(cluster.leaders()) == 1


def is_excused_beside_a_fast_probe(detector, ballot, now):
    assert detector.excuse_transfer(ballot, now)
    detector.transfer.probe.seconds_to_send = lambda size: 0.1
    return detector.excuse_transfer(ballot, now + 3.0)


def test_probe_is_distrusted_for_a_time_if_the_next_leader_is_as_slow():
    detector = FailureDetector(Voter(3, 1), DEFAULT_TIMING, 0.0)
    assert not is_excused_beside_a_fast_probe(detector, Ballot(1, 1), 0.0)
    assert is_excused_beside_a_fast_probe(detector, Ballot(2, 2), 5.0)
    later = 10.0 + SUSPICION_TIMEOUT_FACTOR * TIMEOUT_S
    assert not is_excused_beside_a_fast_probe(detector, Ballot(3, 2), later)


def test_data_of_an_older_ballot_is_no_excuse():
    detector = FailureDetector(Voter(3, 1), DEFAULT_TIMING, 0.0)
    assert detector.excuse_transfer(Ballot(2, 2), 0.0)
    assert not detector.excuse_transfer(Ballot(1, 1), 0.0)


def test_own_stall_does_not_count_as_the_time_of_a_transfer():
    detector = FailureDetector(Voter(3, 1), DEFAULT_TIMING, 0.0)
    detector.excuse_transfer(Ballot(1, 1), 0.0)
    detector.on_stalled(10.0)
    assert detector.transfer_to_probe(11.0) is None
    assert detector.transfer_to_probe(12.0) is not None


def test_busy_quorum_does_not_excuse_a_leader_that_waits_for_its_own_disk():
    cluster = Cluster()
    cluster.pause_sync(cluster.leader)
    cluster.write()
    cluster.run(0.1)
    cluster.write()
    cluster.run_on_slow_links(STALL_TIMEOUT_FACTOR * TIMEOUT_S + 0.3, cluster.slow_network)
    assert "has made no progress" in cluster.reasons(False)[0]


def test_busy_minority_does_not_excuse_a_leader_whose_disk_hangs():
    cluster = Cluster()
    cluster.pause_sync(cluster.leader)
    cluster.write()
    cluster.run_on_slow_links(STALL_TIMEOUT_FACTOR * TIMEOUT_S + 0.3, cluster.uplinks[:1])
    assert "has made no progress" in cluster.reasons(False)[0]


def test_accepts_keep_the_leader_while_its_heartbeats_are_queued_behind_them():
    cluster = Cluster()
    for _ in range(30):
        cluster.write()
        cluster.run(0.1, lambda m: m.target == cluster.leader or isinstance(m.message, Accept))
        for node in (cluster.follower, cluster.other):  # these have no large frames in the way
            assert cluster.replicas[node].leader(cluster.now) == cluster.leader
    assert cluster.reasons(True) == cluster.reasons(False) == []


def test_round_trips_leave_out_a_busy_peer():
    cluster = Cluster()
    cluster.run(0.2)
    busy, idle = (node for node in cluster.replicas if node != cluster.leader)
    cluster.handle(cluster.leader, Receiving(cluster.identity[busy]))
    elector = cluster.replicas[cluster.leader].elector
    assert list(elector.latest_round_trips_s(cluster.now)) == [idle]


def test_apply_time_adds_up_on_every_replica():
    cluster = Cluster()
    for _ in range(2):
        cluster.write(0.01)
        cluster.run(0.2)
    assert [each.apply_s for each in cluster.replicas.values()] == pytest.approx([0.02] * 3)


def test_repeated_heartbeat_response_is_no_sign_of_life():
    cluster = Cluster()
    cluster.advance(0.1)
    cluster.deliver(lambda each: isinstance(each.message, Heartbeat))
    responses = [
        each
        for each in cluster.messages
        if each.target == cluster.leader and isinstance(each.message, HeartbeatAnswer)
    ]
    for _ in range(8):
        cluster.messages = list(responses)
        cluster.deliver()
        cluster.advance(0.1)
    assert cluster.reasons(False) == ["no quorum has responded within the election timeout"]


def test_election_completes_while_a_large_promise_crosses_a_slow_link():
    cluster = Cluster()
    cluster.stop(cluster.leader)
    while not any(isinstance(each.message, Promise) for each in cluster.messages):
        cluster.advance(0.01)
        cluster.settle(lambda each: not isinstance(each.message, Promise))
    (promise,) = cluster.messages
    cluster.messages = cluster.run_on_slow_links(5.0, [(promise.source, promise.target)])
    assert count(cluster.messages, Promise) == 1
    cluster.run(1.0)
    assert len(cluster.leaders()) == 1
    # The other follower may have timed out just after the first, but the delay adds no more.
    assert len(cluster.reasons(True)) <= 3


# --- retransmission ---


@pytest.mark.parametrize(("size", "seconds"), [(10, 0.2), (100_000, 0.6)])
def test_lost_accept_is_sent_again(size, seconds):
    cluster = Cluster()
    cluster.write(size=size)
    cluster.messages.clear()
    cluster.run(seconds - 0.05)
    assert cluster.machine(cluster.leader).count == 0
    cluster.run(0.3)
    assert cluster.machine(cluster.leader).count == 1
    assert cluster.reasons(False) == []


def test_lost_prepare_is_sent_again():
    cluster = Cluster()
    cluster.stop(cluster.leader)
    lost = []
    while len(lost) == len(set(lost)):
        cluster.advance(0.01)
        cluster.settle(lambda each: not isinstance(each.message, Prepare))
        lost += [(m.target, m.message.ballot) for m in cluster.messages]
        cluster.messages.clear()
    assert lost[-1][0] != cluster.leader  # nothing is repeated for a peer that does not respond


def test_large_catch_up_response_is_not_repeated_while_it_is_on_its_way():
    cluster = Cluster()
    request_values = CatchUp(cluster.replicas[cluster.leader].learner.decided_through)
    cluster.write(size=100_000)
    cluster.run(0.1)

    def ask():
        cluster.messages.clear()
        cluster.send(cluster.follower, cluster.leader, request_values)
        return count(cluster.messages, Decided)

    assert [ask(), ask()] == [1, 0]
    cluster.handle(cluster.leader, PeerConnected(cluster.identity[cluster.follower]))
    assert [ask(), ask()] == [1, 0]
    cluster.run(0.2)  # the follower responds to a later heartbeat
    assert ask() == 1


# --- flow control for each peer ---


def import_without_the_follower(cluster):
    """Decide 1 MB while the follower's link delivers nothing. Return its queue."""
    for _ in range(20):
        cluster.write(size=50_000)
        cluster.settle(lambda each: each.target != cluster.follower)
    assert cluster.machine(cluster.leader).count == 20
    return cluster.messages


def test_queue_to_a_slow_follower_is_bounded_and_the_follower_catches_up():
    cluster = Cluster()
    assert count(import_without_the_follower(cluster), Accept) == 3
    cluster.run(0.5)
    assert cluster.machine(cluster.follower).count == 20


def test_withheld_accept_is_sent_once_and_as_soon_as_the_follower_has_room():
    cluster = Cluster()
    import_without_the_follower(cluster)
    cluster.stop(cluster.other)
    cluster.write()
    cluster.messages = cluster.run_on_slow_links(1.0, cluster.uplinks[:1])
    assert count(cluster.messages, Accept) == 3
    cluster.settle()  # no time passes, so nothing is retransmitted
    assert cluster.machine(cluster.leader).count == 21


def test_follower_that_is_behind_gets_only_the_withheld_accepts_that_fit():
    cluster = Cluster()
    first, *_ = import_without_the_follower(cluster)
    cluster.stop(cluster.other)
    for _ in range(12):
        cluster.write(size=60_000)
        cluster.messages = cluster.run_on_slow_links(0.1, cluster.uplinks[:1])
    cluster.messages = [first]
    cluster.settle(lambda each: each is first or each.target == cluster.leader)
    in_flight = cluster.replicas[cluster.leader].proposer.in_flight
    assert 0 < count(cluster.messages, Accept) < len(in_flight)


def test_follower_whose_responses_are_queued_gets_no_extra_heartbeats():
    cluster = Cluster()
    cluster.run_on_slow_links(0.3, [(cluster.follower, cluster.leader)])
    recipients = []
    for _ in range(10):
        cluster.write()
        cluster.settle(lambda each: each.source != cluster.follower)
        cluster.handle(cluster.leader, Receiving(cluster.identity[cluster.follower]))
        cluster.advance(0.03)
        heartbeats = [each for each in cluster.messages if isinstance(each.message, Heartbeat)]
        recipients += [each.target for each in heartbeats if each.source == cluster.leader]
    assert 2 <= recipients.count(cluster.follower) <= 3
    assert recipients.count(cluster.other) >= 10


@pytest.mark.parametrize(("response_s", "counts"), [(0.0, [2, 8, 32]), (0.5, [2, 2, 2])])
def test_catch_up_responses_grow_only_on_a_fast_link(response_s, counts):
    cluster = Cluster()
    after = cluster.replicas[cluster.leader].learner.decided_through
    for _ in range(50):
        cluster.write(size=30_000)
        cluster.settle()
    for expected in counts:
        cluster.send(cluster.follower, cluster.leader, CatchUp(after))
        (response,) = (m for *_, m in cluster.messages if isinstance(m, Decided))
        assert len(response.values) == expected
        after += expected
        cluster.messages.clear()
        cluster.run(response_s)


def test_catch_up_response_on_a_long_link_has_several_frames_that_are_sent_once():
    cluster = Cluster()
    leader = cluster.replicas[cluster.leader]
    after = leader.learner.decided_through
    for _ in range(12):
        cluster.write(size=600_000)
        cluster.settle()
    leader.elector.shortest_round_trip_s = lambda _node: 0.21
    counts = []
    for received in range(12):  # the follower asks after each frame
        cluster.messages.clear()
        cluster.send(cluster.follower, cluster.leader, CatchUp(after + received))
        counts.append(count(cluster.messages, Decided))
    assert counts == [1, 4, 0, 0, 0, 5, 0, 0, 0, 0, 2, 0]


def test_catch_up_frames_with_several_values_each_name_consecutive_slots():
    cluster = Cluster(limits=Limits(promise_bytes_max=20_000))
    leader = cluster.replicas[cluster.leader]
    after = leader.learner.decided_through
    for _ in range(9):
        cluster.write(size=6_000)
        cluster.settle()
    leader.elector.shortest_round_trip_s = lambda _node: 0.21
    cluster.send(cluster.follower, cluster.leader, CatchUp(after))
    frames = [m for *_, m in cluster.messages if isinstance(m, Decided)]
    assert [(m.first - after, len(m.values)) for m in frames] == [(1, 3), (4, 3), (7, 3)]
    for m in frames:
        for slot, value in enumerate(m.values, m.first):
            assert value == leader.acceptor.entry_at(slot).value


# --- a follower's backlog ---


def test_follower_does_not_fetch_a_value_that_it_has_accepted():
    cluster = Cluster()
    cluster.write(size=900_000)
    cluster.settle()
    leader, follower = cluster.replicas[cluster.leader], cluster.replicas[cluster.follower]
    assert leader.learner.decided_through > follower.learner.decided_through
    # The leader's response to this heartbeat is sent before its watermark.
    heartbeat = Heartbeat(follower.elector.number, BALLOT_ZERO, False, 0)
    cluster.send(cluster.follower, cluster.leader, heartbeat)
    cluster.settle(lambda each: not isinstance(each.message, CatchUp))
    assert count(cluster.messages, CatchUp) == 0
    cluster.run(0.2)
    assert cluster.machine(cluster.follower).count == 1


def test_follower_does_not_fetch_a_value_that_is_still_arriving():
    cluster = Cluster()
    cluster.write(size=900_000)
    cluster.run_on_slow_links(3.0, [(cluster.leader, cluster.follower)])
    assert [cluster.machine(node).count for node in (cluster.other, cluster.follower)] == [1, 0]
    cluster.run(1.0)  # it was lost after all
    assert cluster.machine(cluster.follower).count == 1


def fall_behind(cluster, slots, seconds, size=0):
    """Decide slots without the follower, and return them as a catch-up response."""
    leader = cluster.replicas[cluster.leader]
    through = leader.learner.decided_through
    for _ in range(slots):
        cluster.write(seconds, size)
        cluster.settle(lambda each: each.target != cluster.follower)
    cluster.messages.clear()
    values = leader.agreement.decided_values_after(through)
    return Decided(through + 1, values, leader.learner.decided_through)


def test_only_a_leader_applies_before_the_end_of_the_iteration():
    cluster = Cluster()
    cluster.write()
    cluster.settle()
    follower, leader = cluster.replicas[cluster.follower], cluster.replicas[cluster.leader]
    (busy, _) = leader.busy_messages()
    follower.take(Received(cluster.identity[cluster.leader], busy.message), cluster.now)
    follower.execute(cluster.now, early=True)
    assert cluster.machine(cluster.follower).count == 0
    follower.execute(cluster.now)
    assert cluster.machine(cluster.follower).count == 1


def test_follower_applies_its_backlog_in_growing_slices():
    cluster = Cluster()
    follower, host = cluster.replicas[cluster.follower], cluster.machine(cluster.follower).host
    cluster.send(cluster.leader, cluster.follower, fall_behind(cluster, 400, 0.01))
    slices = [host.time]
    while follower.has_backlog:
        before = host.time
        cluster.iterate(cluster.follower)
        slices.append(host.time - before)
    assert slices[0] == pytest.approx(SLICE_S, abs=0.011)
    assert max(slices) == pytest.approx(SLICE_MAX_S, abs=0.011)
    assert follower.digest() == cluster.replicas[cluster.leader].digest()


def test_lagging_follower_reports_what_it_has_applied_and_does_not_campaign():
    cluster = Cluster()
    follower = cluster.replicas[cluster.follower]
    cluster.send(cluster.leader, cluster.follower, fall_behind(cluster, 300, 0.5))
    cluster.messages.clear()
    cluster.send(cluster.other, cluster.follower, Heartbeat(1, Ballot(0, 0), False, 0))
    (response,) = (m for *_, m in cluster.messages if isinstance(m, HeartbeatAnswer))
    assert response.decided_through == follower.executor.applied_through
    assert follower.unapplied_count > 200
    cluster.stop(cluster.leader)
    while not cluster.leaders():
        cluster.run(0.01)
        assert not (follower.role_changes and follower.has_backlog)


def test_backlog_is_bounded():
    cluster = Cluster(limits=Limits(pending_bytes_max=10_000))
    follower = cluster.replicas[cluster.follower]
    first, second = (fall_behind(cluster, 20, 0.5, size=1000) for _ in range(2))
    cluster.send(cluster.leader, cluster.follower, first)
    cluster.send(cluster.leader, cluster.follower, second)
    cluster.write()
    cluster.deliver(lambda each: each.target == cluster.follower)
    assert follower.status(cluster.now).dropped == {"too far behind to accept more": 2}
    cluster.run(3.0)
    assert follower.digest() == cluster.replicas[cluster.leader].digest()
