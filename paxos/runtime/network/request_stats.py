"""Counters of the responses that a node sends to clients, and the commit latency of commands.

Commit latency is the time from a command's arrival at the leader to its response. It includes
queueing, replication, fsync and applying. To keep the cost per command low, each connection has at
most one command being timed.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, deque
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Any

from paxos.core.events import Submission
from paxos.core.ids import ClientId, RequestNumber, SessionId
from paxos.core.messages import Message, Overloaded, ReadAnswer, Redirect, Results, Status

LATENCY_BOUNDS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)
"""The upper bounds of the latency histogram's buckets. A last bucket holds the rest."""

INTERVAL_S = 5
HISTORY_INTERVALS = 60
"""The dashboard plots the last five minutes."""

_get_status = itemgetter(1)  # Result.status, which is 0 for success
_DONE = Status.DONE  # enum member lookups are slow


@dataclass(slots=True)
class _Interval:
    number: int
    commands: int = 0
    samples: int = 0
    sum_s: float = 0.0
    max_s: float = 0.0


@dataclass(slots=True)
class RequestTotals:
    """The totals since the node started.

    Attributes:
        commands: Responses to commands, by ``Status``.
        reads: Responses to reads and watches, by ``Status``.
        overloads: Submissions that the leader turned away because of a limit.
        redirects: Clients that were sent to another node.
        leader_changes: Times that this node learned of a different leader.
        latency_buckets: The number of timed commands in each bucket of ``LATENCY_BOUNDS_S``.
        latency_sum_s: The sum of their latencies.
    """

    commands: Counter[int] = field(default_factory=Counter)
    reads: Counter[int] = field(default_factory=Counter)
    overloads: int = 0
    redirects: int = 0
    leader_changes: int = 0
    latency_buckets: list[int] = field(default_factory=lambda: [0] * (len(LATENCY_BOUNDS_S) + 1))
    latency_sum_s: float = 0.0


class RequestStats:
    """Counts one node's responses. All times are monotonic seconds.

    Args:
        now: When the node started.

    Attributes:
        totals: The live totals. Copy them before another thread reads them.
    """

    def __init__(self, now: float) -> None:
        self._first_interval = int(now // INTERVAL_S)
        self.totals = RequestTotals()
        self._pending_samples: dict[ClientId, tuple[SessionId, RequestNumber, float]] = {}
        self._intervals = deque([_Interval(-HISTORY_INTERVALS - 1)], maxlen=HISTORY_INTERVALS + 1)

    def on_submission(self, submission: Submission, now: float) -> None:
        """Start timing a submission's first command, unless its connection is being timed."""
        if submission.first and submission.client not in self._pending_samples:
            self._pending_samples[submission.client] = (submission.session, submission.first, now)

    def on_response(self, client: ClientId, message: Message, now: float) -> None:
        """Count a response."""
        if type(message) is Results:
            self._count_results(client, message, now)
        elif isinstance(message, ReadAnswer):
            self.totals.reads[message.status] += 1
        elif isinstance(message, Overloaded | Redirect):
            self.totals.overloads += isinstance(message, Overloaded)
            self.totals.redirects += isinstance(message, Redirect)
            self.cancel_sample(client)

    def cancel_sample(self, client: ClientId) -> None:
        """Stop timing a connection's command, because it will get no result here."""
        self._pending_samples.pop(client, None)

    def _count_results(self, client: ClientId, message: Results, now: float) -> None:
        results, totals, interval = message.results, self.totals, self._intervals[-1]
        count = len(results)
        if any(map(_get_status, results)):
            totals.commands.update(map(_get_status, results))
        else:
            totals.commands[_DONE] += count
        if interval.number != now // INTERVAL_S:
            interval = _Interval(int(now // INTERVAL_S))
            self._intervals.append(interval)
        interval.commands += count
        sample = self._pending_samples.get(client)
        if sample is None or not results:
            return
        session, request, since = sample
        if message.session != session:  # the client has moved on, and the command may be dropped
            del self._pending_samples[client]
        elif results[-1].request >= request:
            del self._pending_samples[client]
            latency_s = now - since
            totals.latency_buckets[bisect_left(LATENCY_BOUNDS_S, latency_s)] += 1
            totals.latency_sum_s += latency_s
            interval.samples += 1
            interval.sum_s += latency_s
            if latency_s > interval.max_s:
                interval.max_s = latency_s

    def history(self, now: float) -> dict[str, Any]:
        """Return the recent completed intervals that had commands, for the status document."""
        current = int(now // INTERVAL_S)
        return {
            "interval_s": INTERVAL_S,
            "covered": current - self._first_interval,
            "intervals": [
                [current - each.number, each.commands, each.samples, each.sum_s, each.max_s]
                for each in self._intervals
                if 0 < current - each.number <= HISTORY_INTERVALS
            ],
        }
