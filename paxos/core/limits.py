"""The limits and timeouts of the core, with their defaults.

A request that exceeds a limit is refused, so no queue grows without bound.
"""

from __future__ import annotations

from dataclasses import dataclass

from paxos.core.errors import ConfigurationInvalid
from paxos.core.settings import setting


@dataclass(frozen=True, slots=True)
class Limits:
    """Size and count limits. Sizes are in bytes.

    Attributes:
        command_bytes_max: The maximum size of one command. Larger ones are refused on arrival.
        submission_bytes_max: The maximum size of one client frame of commands. It leaves space for
            the fields of an Accept.
        batch_bytes_max: A batch is closed when the next submission would exceed this size.
        pending_bytes_max: The maximum size of the leader's queue of submissions without a slot.
            Beyond it, clients get Overloaded (backpressure).
        promise_bytes_max: The maximum size of the values in one Promise part or Decided message.
        sessions_max: The capacity of the replicated session table. The least recently used session
            is evicted first. Must be the same on every node.
        session_requests_max: The maximum number of unacknowledged requests per session. Must be the
            same on every node.
        reads_max: The maximum number of reads that wait for a barrier or a slot, per connection.
        watches_max: The maximum number of pending watches per connection.
        routes_max: The maximum number of sessions whose results are routed to one connection.
        snapshot_log_bytes: A snapshot is due each time the log grows by this size. Must be the same
            on every node, so that replicas take snapshots at the same slots.
        snapshot_entries: Like ``snapshot_log_bytes``, in slots. Must be the same on every node.
        kept_entries: The maximum number of slots kept in the log below the latest snapshot, for
            slightly lagging peers.
        kept_bytes: Like ``kept_entries``, in bytes.
        snapshot_chunk_bytes: The size of the chunks in which a snapshot is sent to a peer.
    """

    command_bytes_max: int = setting(
        2 * 1024 * 1024,
        "bytes",
        "maximum size of a command, default 2 MiB; larger ones are rejected",
    )
    submission_bytes_max: int = setting(
        4 * 1024 * 1024, "bytes", "maximum size of a client's frame of commands, default 4 MiB"
    )
    batch_bytes_max: int = setting(
        1024 * 1024, "bytes", "maximum batch size per slot, default 1 MiB; limits write size"
    )
    pending_bytes_max: int = setting(
        64 * 1024 * 1024, "bytes", "leader's queue limit before it reports overload, default 64 MiB"
    )
    promise_bytes_max: int = setting(
        1024 * 1024, "bytes", "maximum values per election or catch-up frame, default 1 MiB"
    )
    sessions_max: int = setting(
        10_000, "count", "session limit (LRU), default 10,000; must match on all nodes"
    )
    session_requests_max: int = setting(
        10_000, "count", "open requests limit, default 10,000; must match on all nodes"
    )
    reads_max: int = setting(
        10_000, "count", "maximum pending reads per client connection, default 10,000"
    )
    watches_max: int = setting(
        20_000, "count", "maximum pending watches per client connection, default 20,000"
    )
    routes_max: int = setting(
        8, "count", "maximum sessions awaiting results per client connection, default 8"
    )
    snapshot_log_bytes: int = setting(
        8 * 1024 * 1024,
        "bytes",
        "log size between snapshots, default 8 MiB; keep equal on all nodes",
    )
    snapshot_entries: int = setting(
        100_000, "count", "slots between snapshots, default 100,000; keep equal on all nodes"
    )
    kept_entries: int = setting(
        10_000, "count", "slots retained below a snapshot for lagging nodes, default 10,000"
    )
    kept_bytes: int = setting(
        8 * 1024 * 1024,
        "bytes",
        "like kept_entries, in bytes, default 8 MiB; the lower limit applies",
    )
    snapshot_chunk_bytes: int = setting(
        1024 * 1024, "bytes", "chunk size for snapshot transfers, default 1 MiB"
    )

    def __post_init__(self) -> None:
        if min(self.snapshot_log_bytes, self.snapshot_entries, self.snapshot_chunk_bytes) < 1:
            raise ConfigurationInvalid(
                "snapshot_log_bytes, snapshot_entries and snapshot_chunk_bytes must be at least 1"
            )


@dataclass(frozen=True, slots=True)
class Timing:
    """Timeouts and intervals, in seconds.

    Attributes:
        heartbeat_interval_s: The time between a node's heartbeats.
        election_timeout_s: A node may campaign after this long without a connected leader, plus
            random jitter of up to the same duration. Set it well above the slowest fsync and round
            trip.
        resend_interval_s: An unanswered Prepare or Accept is resent after this long.
        notice_interval_s: How long a busy leader waits for an Accept to carry a decision to the
            followers, before it sends a heartbeat instead. Also the longest time that it defers an
            Accept for a voter outside its quorum.
    """

    heartbeat_interval_s: float = setting(
        0.1, "seconds", "seconds, default 0.1; several must fit in an election timeout"
    )
    election_timeout_s: float = setting(
        0.5, "seconds", "seconds, default 0.5; well above the slowest fsync and round trip"
    )
    resend_interval_s: float = setting(
        0.2, "seconds", "seconds before an unacknowledged message is resent, default 0.2"
    )
    notice_interval_s: float = setting(
        0.02, "seconds", "seconds before an idle leader announces a decision, default 0.02"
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
