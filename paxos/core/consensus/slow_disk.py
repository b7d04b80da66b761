"""Slow disk detection, which moves leadership away from a disk that delays every write.

A leader forms a batch only when the previous one is durable on its own disk. So an fsync of 1 s at
the leader slows all writes, although the same disk at a follower would slow none.

Each voter times one of its own votes per heartbeat interval, from the Accept until the vote is
durable, and reports a slow one in its heartbeat responses. The leader cannot time its peers' votes
itself: that would measure the links too, and it reads nothing during an inline fsync.

User code delays a vote like a slow disk. A leader therefore subtracts that time from its own
measurements, but a report includes it. Both errors favor the current leader. This module affects
only liveness. Times are in monotonic seconds.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from paxos.core.config import FEATURE_DISK_REPORTS
from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.elector import Elector
from paxos.core.effects import Effect, Persist, Send
from paxos.core.ids import Slot, Voter
from paxos.core.limits import Timing
from paxos.core.messages import Accepted, HeartbeatAnswer

SLOWDOWN_FACTOR = 5
"""A leader is replaced only by peers whose votes are this many times faster."""

SLOW_VOTES_MIN = 3
"""The number of slow votes in a row before a transfer, so that a single slow fsync causes none."""

SLOW_TIMEOUT_FACTOR = 4
"""Those votes must also add up to this many election timeouts."""


class SlowDiskDetector:
    """The time that this node's votes take to become durable, compared with its peers' reports.

    Args:
        me: This node.
        agreement: Provides the ballot and the configurations.
        elector: Provides the peers' reports.
        timing: A vote is slow if it takes a heartbeat interval or longer.
        user_code_s: Returns the total time that commands and queries have taken on this node.

    Attributes:
        wants_vote: Whether the caller should pass the next vote to ``time_vote``.
        timed_vote: The vote for which the caller must call ``on_durable``, if any.
    """

    def __init__(
        self,
        me: Voter,
        agreement: Agreement,
        elector: Elector,
        timing: Timing,
        user_code_s: Callable[[], float],
    ) -> None:
        self._me = me
        self._agreement = agreement
        self._elector = elector
        self._slow_s = timing.heartbeat_interval_s
        self._slow_total_min_s = SLOW_TIMEOUT_FACTOR * timing.election_timeout_s
        self._user_code_s = user_code_s
        self.wants_vote = False
        self.timed_vote: Accepted | None = None
        self._started_at = self._user_code_at_start_s = 0.0  # of the timed vote
        self._latest_s = 0.0  # including user code
        # The latest votes without user code, as (slot, seconds).
        self._recent: deque[tuple[Slot, float]] = deque(maxlen=SLOW_VOTES_MIN)
        self._slow_count, self._slow_total_s = 0, 0.0  # of this leader's slow votes in a row

    # --- measuring ---

    def on_heartbeat_due(self) -> None:
        """Ask for the next vote, unless one is still being timed."""
        feature = self._agreement.configurations.latest.feature
        self.wants_vote = self.timed_vote is None and feature >= FEATURE_DISK_REPORTS

    def time_vote(self, now: float, out: list[Effect]) -> None:
        """Start timing the vote that the last effect in ``out`` writes, if it writes one."""
        write = out[-1] if out else None
        if not (
            isinstance(write, Persist)
            and write.records
            and write.then
            and isinstance(vote := write.then[0].message, Accepted)
        ):
            return
        self.wants_vote, self.timed_vote = False, vote
        self._started_at, self._user_code_at_start_s = now, self._user_code_s()
        if self._me.node not in [send.to for send in write.then]:
            # The core learns that a write has ended only from a message that waited for it.
            out[-1] = Persist(write.records, (*write.then, Send(self._me.node, vote)))

    def on_durable(self, slot: Slot, now: float) -> None:
        """Record that the timed vote, which is for ``slot``, is durable."""
        self.timed_vote, self._latest_s = None, now - self._started_at
        self.wants_vote = self._latest_s >= self._slow_s  # a heartbeat was due meanwhile
        seconds = self._latest_s - (self._user_code_s() - self._user_code_at_start_s)
        self._recent.append((slot, seconds))
        if seconds >= self._slow_s:
            self._slow_count += 1
            self._slow_total_s += seconds
        else:
            self.reset()

    def reset(self) -> None:
        """Forget the slow votes so far. A new leader does so, as its disk may have recovered."""
        self._slow_count, self._slow_total_s = 0, 0.0

    def report_ms(self, now: float) -> int:
        """Return ``HeartbeatAnswer.fsync_ms``. A vote that is not durable yet counts too."""
        seconds = max(self._latest_s, 0.0 if self.timed_vote is None else now - self._started_at)
        return round(seconds * 1000) if seconds * SLOWDOWN_FACTOR >= self._slow_s else 0

    # --- verdicts, on the leader ---

    @property
    def vote_s(self) -> float:
        """The time of this node's fastest recent vote, or 0 before its first."""
        return min((seconds for _, seconds in self._recent), default=0.0)

    def is_too_slow_to_lead(self, response: HeartbeatAnswer) -> bool:
        """Whether a peer would soon return the leadership, so that its priority must not count.

        The limit is half of that in ``faster_successors``, so that a disk near the limit does not
        move the leadership back and forth.
        """
        return 2 * response.fsync_ms / 1000 >= max(self._slow_s, SLOWDOWN_FACTOR * self.vote_s)

    def faster_successors(self, now: float) -> list[Voter]:
        """Return the peers that should lead instead of this slow node, best first.

        There are none unless the faster peers form a phase-2 quorum. Otherwise writes would still
        wait for a slow disk.
        """
        if self._slow_count < SLOW_VOTES_MIN or self._slow_total_s < self._slow_total_min_s:
            return []
        agreement, elector = self._agreement, self._elector
        latest, through = agreement.configurations.latest, agreement.learner.decided_through
        faster = {
            voter
            # After a long inline fsync, every response is late, and no peer counts as reached.
            for voter, response in elector.liveness.alive(now).items()
            if response.sound
            and response.promised <= agreement.proposer.ballot
            # A peer that lags behind the slow votes has not timed the same writes yet.
            and response.decided_through >= self._recent[0][0]
            and SLOWDOWN_FACTOR * response.fsync_ms / 1000 <= self.vote_s
        }
        if not latest.quorums.is_phase2(faster):
            return []
        successors = [
            v for v in sorted(faster & latest.full_voters) if elector.may_lead(v, through)
        ]
        return sorted(successors, key=elector.priority, reverse=True)
