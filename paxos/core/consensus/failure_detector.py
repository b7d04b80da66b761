"""The failure detector, which decides whether a leader stays.

Heartbeats share their thread with user code, and their connection with bulk data. So a node that
misses them may still be working, and a node that sends them may still be a bad leader. Every rule
that weighs such evidence is here. ``vote_timer`` and ``link_probe`` only measure, ``busy`` carries
the evidence between nodes, and ``elector`` acts on the verdicts.

An excuse is never a pre-vote, and never confirms a read, so this module affects only liveness.
Times are in monotonic seconds, and each ``_FACTOR`` of a timeout counts election timeouts.

Progress on writes and on reads is tracked separately. A leader with a hung disk decides nothing but
can still confirm reads. If confirmed reads counted as progress, a single reader would keep that
leader in place forever.

When too many disks are full, the leader serves reads only. It announces that it cannot lead, so any
node that can decide slots takes over. Counting full disks as available voters would keep this
leader in place even when other nodes could make progress. If this leader dies, no successor is
elected until a phase-1 quorum has disk space for its promises.

**How long a follower waits** before it campaigns. A *timeout* is the election timeout.

- It waits one to two timeouts for the leader's next heartbeat.
- If the leader is busy in user code, it waits one timeout, plus twice its own time in commands. So
  a leader that hangs alone is replaced.
- If a leader or candidate is in a long transfer, it waits four timeouts, or as long as it would
  itself need to send 4 MiB to a quorum. So a leader with a bad link is replaced.
- It waits to the end of that transfer if an election would not help: it has no quorum without that
  node, or another node was just as slow in the last 120 timeouts.

A long transfer means that the leader's link is bad, or that all links are slow. An election cures
the first, but in the second case it sends the values twice more. So a follower first measures its
own links to the other followers, and campaigns only if they are faster.

**How long the leader waits** before it steps down:

- It waits one timeout for any sign of life from a quorum.
- It waits three timeouts for a pending slot or read, and 60 more while every quorum has a busy
  voter. A transfer gets another second for each KiB, because a new leader would have to repeat it.
- If its own disk is slow for three votes and four timeouts, and its peers are faster, it transfers
  leadership.

A node does not count its own stall against a peer, because it has read nothing meanwhile.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from paxos.core.config import Configuration
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.link_probe import LinkProbe
from paxos.core.ids import NodeId, Slot, Voter
from paxos.core.limits import Timing
from paxos.core.messages import HeartbeatAnswer

STALL_TIMEOUT_FACTOR = 3
"""A leader steps down if its pending work makes no progress for this long."""

BUSY_TIMEOUT_FACTOR, LINK_BYTES_PER_S_MIN = 60, 1024
"""A leader waits this long for a busy quorum, plus the time of the values in flight at this rate.

A fixed limit would stop the cluster for good, because each successor must send those values again.
A voter inside user code gets only the fixed part. Otherwise one that hangs with 900 KB in flight
would keep a leader that cannot decide for 15 minutes.
"""

PROBE_TIMEOUT_FACTOR = 4
"""A follower probes its own links once it has waited this long for another node's transfer."""

TRANSFER_BYTES_MAX = 4 * 1024 * 1024
"""It waits as long as it would itself need to send this much: the largest default submission."""

SUSPICION_TIMEOUT_FACTOR = 120
"""How long a follower remembers a node whose transfer took longer than that."""

DISK_SLOWDOWN_RATIO = 5
"""A leader with a slow disk is replaced only by peers whose votes are this many times faster."""

SLOW_VOTES_MIN, SLOW_VOTES_TIMEOUT_FACTOR = 3, 4
"""The slow votes in a row before that, and their total time. One slow fsync is not enough."""


@dataclass(slots=True)
class Transfer:
    """The data that holds up the heartbeats of ``ballot``, or the promises for it."""

    ballot: Ballot
    started_at: float
    probe: LinkProbe


class FailureDetector:
    """One node's evidence about itself and its peers, and the verdicts that follow from it.

    Attributes:
        transfer: The transfer for which this node waits as a follower, if any.
    """

    def __init__(self, me: Voter, timing: Timing, now: float) -> None:
        self._me = me
        self._timeout_s = timing.election_timeout_s
        self._slow_vote_s = timing.heartbeat_interval_s
        self._responses: dict[Voter, HeartbeatAnswer] = {}  # the latest of each peer, however late
        self._alive_at: dict[Voter, float] = {}
        self._user_code_at: dict[Voter, float] = {}
        self._transferring_at: dict[Voter, float] = {}
        self._leader_due_at = -math.inf  # when the leader should have finished its commands
        self._last_apply_s = 0.0
        self._suspect: NodeId = 0
        self._suspicion_expiry = -math.inf
        self._recent_votes: deque[tuple[Slot, float]] = deque(maxlen=SLOW_VOTES_MIN)  # with seconds
        self.reset(now)

    def reset(self, now: float) -> None:
        """Start a new leader's measurements. Its disk, for example, may have recovered."""
        self.transfer: Transfer | None = None
        # When slots, and reads, last made progress or had none to make. Excused time is added.
        self._decided_at = self._reads_confirmed_at = now
        self._checked_at = now
        self._excused_s = 0.0  # the wait for a busy quorum since the last progress
        self._user_code_s = 0.0  # the part of it that no transfer explains
        self._slow_votes, self._slow_votes_s = 0, 0.0  # in a row

    # --- any node: which peers are alive ---

    def on_response(self, peer: Voter, response: HeartbeatAnswer, now: float) -> None:
        """Record a response to a heartbeat of this process. A duplicate proves nothing."""
        previous = self._responses.get(peer)
        if previous is None or previous.number < response.number:
            self._alive_at[peer] = now
        if previous is None or previous.number <= response.number:
            self._responses[peer] = response
        if self.transfer is not None:
            self.transfer.probe.on_response(peer, response.number, now)

    def on_busy(self, peer: Voter, now: float, *, is_transfer: bool) -> None:
        """Record that a peer is inside user code, or that a large frame is on its connection."""
        busy_at = self._transferring_at if is_transfer else self._user_code_at
        self._alive_at[peer] = busy_at[peer] = now

    def on_stalled(self, seconds: float) -> None:
        """Count this node's own stall against no peer, because it has read nothing meanwhile."""
        for times in (self._alive_at, self._user_code_at, self._transferring_at):
            times.update({peer: at + seconds for peer, at in times.items()})
        self._decided_at += seconds
        self._reads_confirmed_at += seconds
        self._checked_at += seconds
        if self.transfer is not None:
            self.transfer.started_at += seconds

    def alive(self, now: float) -> dict[Voter, HeartbeatAnswer]:
        """Return the peers that were alive within the election timeout, with their responses."""
        since = now - self._timeout_s
        return {peer: m for peer, m in self._responses.items() if self._alive_at[peer] > since}

    def busy(self, now: float) -> set[Voter]:
        """Return the peers that were busy within the election timeout."""
        return self.in_user_code(now) | self.transferring(now)

    def in_user_code(self, now: float) -> set[Voter]:
        """Return the busy peers that were inside user code, or that gave no reason."""
        return {peer for peer, at in self._user_code_at.items() if at > now - self._timeout_s}

    def transferring(self, now: float) -> set[Voter]:
        """Return the busy peers that had a large frame on their connection."""
        return {peer for peer, at in self._transferring_at.items() if at > now - self._timeout_s}

    # --- a follower: how long to wait without heartbeats ---

    def on_leader_heartbeat(self, now: float) -> None:
        """Record that neither user code nor a transfer holds up the leader's heartbeats."""
        self.transfer = None
        self.on_leader_active(now)

    def on_leader_active(self, now: float) -> None:
        """Record that the leader's event loop has run, which uses up its earlier excuses."""
        self._leader_due_at = max(now, min(self._leader_due_at, now + 2 * self._last_apply_s))

    def on_applied(self, started_at: float, seconds: float) -> None:
        """Record that this node has run commands, which may take the leader twice as long."""
        self._last_apply_s = seconds
        self._leader_due_at = max(self._leader_due_at, started_at) + 2 * seconds

    def excuse_user_code(self, now: float) -> bool:
        """Record that the leader is inside user code, and return whether to keep waiting.

        Replicas run the same commands. So a slow command excuses the leader, but a leader that
        hangs alone is replaced.
        """
        self.transfer = None  # its link has just delivered this news
        return now < self._leader_due_at + self._timeout_s

    def excuse_transfer(self, ballot: Ballot, now: float) -> bool:
        """Record that a leader or candidate waits for a link, and return whether to keep waiting.

        Either that node's link is bad, or all links are slow. An election cures the first, and
        makes the second far worse, because promises carry the values again. A probe tells which.
        """
        if self.transfer is None or self.transfer.ballot < ballot:
            self.transfer = Transfer(ballot, now, LinkProbe(self._me, self._timeout_s))
        elif ballot < self.transfer.ballot:
            return False
        allowed_s = self.transfer.probe.seconds_to_send(TRANSFER_BYTES_MAX)
        if now < self.transfer.started_at + allowed_s:
            return True
        # If the successor is no better, the probe is wrong: a shaper may let short bursts pass.
        if now >= self._suspicion_expiry:
            self._suspect = ballot.node
        self._suspicion_expiry = now + SUSPICION_TIMEOUT_FACTOR * self._timeout_s
        return ballot.node != self._suspect

    def transfer_to_probe(self, now: float) -> Transfer | None:
        """Return the current transfer, if it is time to compare it with this node's links."""
        transfer = self.transfer
        if transfer is None or now < transfer.started_at + PROBE_TIMEOUT_FACTOR * self._timeout_s:
            return None
        is_excused = now < transfer.started_at + transfer.probe.seconds_to_send(TRANSFER_BYTES_MAX)
        return transfer if is_excused and now >= transfer.probe.due_at else None

    # --- the leader: whether to step down ---

    def on_progress(self, now: float) -> None:
        """Record that this leader has decided a slot, or waits on purpose."""
        self._decided_at, self._excused_s, self._user_code_s = now, 0.0, 0.0

    def on_reads_confirmed(self, now: float) -> None:
        """Record that this leader has completed a read barrier."""
        self._reads_confirmed_at = now

    def check_leader(
        self,
        ballot: Ballot,
        live: Sequence[Configuration],
        now: float,
        *,
        has_work: bool,
        has_pending_reads: bool,
        in_flight_sizes: Sequence[int],
    ) -> str:
        """Return why this leader must step down, or "" if it stays.

        Slots and reads have separate clocks, because read barriers complete even when a disk hangs.
        Both stop while they wait for a busy quorum: only the followers can tell whether they would
        do better.
        """
        elapsed_s, self._checked_at = max(0.0, now - self._checked_at), now
        if not has_work:
            self._decided_at = now
        if not has_pending_reads:
            self._reads_confirmed_at = now
        supporters = {v for v, m in self.alive(now).items() if m.promised <= ballot}
        if not self._completes_quorums(supporters, live):
            return "no quorum has responded within the election timeout"
        is_waiting = has_work or has_pending_reads
        if not is_waiting or self._completes_quorums(supporters - self.busy(now), live):
            self._excused_s = self._user_code_s = 0.0
        elif self._excuse_busy_quorum(supporters, live, sum(in_flight_sizes), elapsed_s, now):
            self._reads_confirmed_at = min(self._reads_confirmed_at + elapsed_s, now)
            if in_flight_sizes:  # otherwise the work waits for this node, such as for its disk
                self._decided_at = min(self._decided_at + elapsed_s, now)
        stalled_s = now - min(self._decided_at, self._reads_confirmed_at)
        if stalled_s > STALL_TIMEOUT_FACTOR * self._timeout_s:
            return f"a write or read has made no progress for {stalled_s + self._excused_s:.1f} s"
        return ""

    def _excuse_busy_quorum(
        self,
        supporters: set[Voter],
        live: Sequence[Configuration],
        in_flight_bytes: int,
        elapsed_s: float,
        now: float,
    ) -> bool:
        """Return whether ``elapsed_s`` of waiting are excused, and if so, count them."""
        fixed_s = BUSY_TIMEOUT_FACTOR * self._timeout_s
        if self._excused_s >= fixed_s + in_flight_bytes / LINK_BYTES_PER_S_MIN:
            return False
        blocked = self.in_user_code(now) - self.transferring(now)
        if not self._completes_quorums(supporters - blocked, live):
            if self._user_code_s >= fixed_s:
                return False
            self._user_code_s += elapsed_s
        self._excused_s += elapsed_s
        return True

    def has_writable_quorum(
        self, ballot: Ballot, live: Sequence[Configuration], now: float
    ) -> bool:
        """Whether enough of this leader's supporters have disk space to decide slots."""
        peers = {v for v, m in self.alive(now).items() if m.sound and m.promised <= ballot}
        return self._completes_quorums(peers, live)

    def _completes_quorums(self, peers: set[Voter], live: Sequence[Configuration]) -> bool:
        return all(each.quorums.is_phase2(peers | {self._me}) for each in live)

    # --- the leader: whether to hand over to a faster disk ---

    def on_vote_durable(self, slot: Slot, seconds: float) -> None:
        """Record the time of one of this node's votes, without the user code that delayed it."""
        self._recent_votes.append((slot, seconds))
        if seconds >= self._slow_vote_s:
            self._slow_votes += 1
            self._slow_votes_s += seconds
        else:
            self._slow_votes, self._slow_votes_s = 0, 0.0

    @property
    def vote_s(self) -> float:
        """The time of this node's fastest recent vote, or 0 before its first."""
        return min((seconds for _, seconds in self._recent_votes), default=0.0)

    def is_too_slow_to_lead(self, response: HeartbeatAnswer) -> bool:
        """Whether a peer would soon return the leadership, so that its priority must not count.

        The limit is half of that in ``faster_quorum``, so that a disk near the limit does not move
        the leadership back and forth.
        """
        limit_s = max(self._slow_vote_s, DISK_SLOWDOWN_RATIO * self.vote_s)
        return 2 * response.fsync_ms / 1000 >= limit_s

    def faster_quorum(self, ballot: Ballot, latest: Configuration, now: float) -> set[Voter]:
        """Return the peers with much faster disks than this slow leader, if they are a quorum.

        A leader forms a batch only when the previous one is durable on its own disk. So an fsync of
        1 s at the leader slows all writes, although the same disk at a follower would slow none.
        """
        slow_s_min = SLOW_VOTES_TIMEOUT_FACTOR * self._timeout_s
        if self._slow_votes < SLOW_VOTES_MIN or self._slow_votes_s < slow_s_min:
            return set()
        faster = {
            voter
            # After a long inline fsync, every response is late, and no peer counts as reached.
            for voter, response in self.alive(now).items()
            if response.sound
            and response.promised <= ballot
            # A peer that lags behind the slow votes has not timed the same writes yet.
            and response.decided_through >= self._recent_votes[0][0]
            and DISK_SLOWDOWN_RATIO * response.fsync_ms / 1000 <= self.vote_s
        }
        return faster if latest.quorums.is_phase2(faster) else set()
