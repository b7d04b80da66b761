"""The limits and timeouts of the core, with their defaults.

A request that exceeds a limit is refused, so no queue grows without bound.
"""

from __future__ import annotations

from dataclasses import dataclass

from paxos.core.errors import ConfigurationInvalid
from paxos.core.settings import setting


@dataclass(frozen=True, slots=True)
class Limits:
    """Size and count limits. Sizes are in bytes. ``docs/reference/settings.md`` describes each."""

    command_bytes_max: int = setting(
        2 * 1024 * 1024,
        "bytes",
        "maximum size of a command. The command and its batch must fit in an 8 MiB frame",
    )
    submission_bytes_max: int = setting(
        4 * 1024 * 1024, "bytes", "maximum total size of the commands in one client frame"
    )
    batch_bytes_max: int = setting(
        1024 * 1024,
        "bytes",
        "size at which a slot's batch is closed. It limits the size of a disk write and how long"
        " a follower waits",
    )
    pending_bytes_max: int = setting(
        64 * 1024 * 1024,
        "bytes",
        "maximum size of the leader's command queue. Above it, the leader applies backpressure by"
        ' responding "overloaded"',
    )
    promise_bytes_max: int = setting(
        1024 * 1024,
        "bytes",
        "maximum size of the values in one frame during an election or catch-up",
    )
    sessions_max: int = setting(
        10_000,
        "count",
        "client sessions whose results are kept for deduplication. The least recently used"
        " session is evicted first. It must be equal on all nodes",
    )
    session_requests_max: int = setting(
        10_000, "count", "maximum requests in flight per client. It must be equal on all nodes"
    )
    reads_max: int = setting(10_000, "count", "maximum pending reads per client connection")
    watches_max: int = setting(20_000, "count", "maximum pending watches per client connection")
    routes_max: int = setting(
        8, "count", "maximum sessions for which one client connection can await results"
    )
    snapshot_log_bytes: int = setting(
        8 * 1024 * 1024,
        "bytes",
        "minimum log growth between [snapshots](../internals/design.md#snapshots). It should be"
        " equal on all nodes",
    )
    snapshot_entries: int = setting(
        100_000, "count", "like `snapshot_log_bytes`, but in slots. It should be equal on all nodes"
    )
    kept_entries: int = setting(
        10_000,
        "count",
        "log entries that are kept although a snapshot covers them, so that a node that was"
        " briefly offline can catch up from the log",
    )
    kept_bytes: int = setting(
        8 * 1024 * 1024,
        "bytes",
        "like `kept_entries`, but in bytes. The smaller of the two limits applies",
    )
    snapshot_chunk_bytes: int = setting(
        1024 * 1024, "bytes", "maximum size of a snapshot chunk sent to a peer; at most 4194304"
    )

    def __post_init__(self) -> None:
        if min(self.snapshot_log_bytes, self.snapshot_entries, self.snapshot_chunk_bytes) < 1:
            raise ConfigurationInvalid(
                "snapshot_log_bytes, snapshot_entries and snapshot_chunk_bytes must be at least 1"
            )


@dataclass(frozen=True, slots=True)
class Timing:
    """Timeouts and intervals, in seconds. ``docs/reference/settings.md`` describes each."""

    heartbeat_interval_s: float = setting(
        0.1,
        "seconds",
        "time between heartbeats. Several should fit in an election timeout, so that one lost"
        " heartbeat is harmless",
    )
    election_timeout_s: float = setting(
        0.5,
        "seconds",
        "time without contact from the leader before a node starts an election. It must be at"
        " least two heartbeat intervals, and should be well above the slowest fsync and round trip",
    )
    resend_interval_s: float = setting(
        0.2, "seconds", "time before an unanswered message is retransmitted"
    )
    notice_interval_s: float = setting(
        0.02,
        "seconds",
        "longest time that a busy leader waits for an `Accept` to tell followers of a decision,"
        " and the longest time that a leader defers slots for a follower outside its quorum",
    )

    def __post_init__(self) -> None:
        durations = (
            self.heartbeat_interval_s,
            self.election_timeout_s,
            self.resend_interval_s,
            self.notice_interval_s,
        )
        if not all(0 < duration < 3600 for duration in durations):
            raise ConfigurationInvalid("every duration must be above 0 and below an hour")
        if self.election_timeout_s < 2 * self.heartbeat_interval_s:
            raise ConfigurationInvalid(
                f"election_timeout_s ({self.election_timeout_s}) must be at least twice"
                f" heartbeat_interval_s ({self.heartbeat_interval_s}), or one lost heartbeat"
                " looks like a dead leader"
            )


DEFAULT_LIMITS = Limits()
DEFAULT_TIMING = Timing()
