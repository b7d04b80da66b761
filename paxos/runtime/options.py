"""The local settings of a node's runtime.

Unlike the limits of the core, these may differ between the nodes of a cluster.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, get_args

from paxos.core.settings import setting

SyncMode = Literal["inline", "thread"]
"""Where ``Storage.sync`` (fsync) runs: in the node's event loop, or in a dedicated thread."""

HttpValues = Literal["auto", "show", "hide"]
"""Whether the monitoring pages show stored values."""


@dataclass(frozen=True, slots=True)
class NodeOptions:
    """The local settings of one node.

    Attributes:
        sync: "inline" is fastest when an fsync takes well under a millisecond. "thread" keeps
            heartbeats and reads going during a slow fsync.
        clients_max: Maximum number of client connections. At the limit, the node evicts an idle
            client. If no client is idle, the node groups clients by authenticated name or address,
            and evicts one from the largest group. If no client can be evicted, the new connection
            is refused with an explanation.
        client_unsent_bytes_max: Send buffer limit per client. A client that exceeds it is
            disconnected, so that a slow reader cannot exhaust the node's memory.
        peer_unsent_bytes_max: Send buffer limit per peer. Above it, frames to that peer are dropped
            and counted, and the protocol retransmits them.
        disk_retry_s: Interval between retries while the disk is full, in seconds.
        snapshot_slice_s: A snapshot is serialized in time slices of at most this many seconds. Keep
            it far below the heartbeat interval, so that heartbeats and writes continue.
        snapshot_pause_s: The pause after each slice, in seconds. With the defaults, a snapshot in
            progress uses a third of one CPU.
        snapshot_bytes_per_s: Rate limit for serving snapshots, shared by all downloads. The default
            exceeds most disks and networks. Lower it to keep bandwidth free for clients.
        unfinished_bytes_max: Limit on the partially received frames of all clients together. Above
            the limit, the node finds the authenticated name or address whose clients buffer the
            most bytes. Of those clients, it disconnects the one that has been idle longest. The
            default fits 32 of the largest submissions.
        frame_timeout_s: A client that takes longer to send one frame is disconnected. The default
            exceeds the longest time that a client waits for a response.
        origins: Web origins that may connect over WebSocket, such as "https://host". Other origins
            get a 403.
        http: Host and port of the monitoring endpoints. Empty disables them.
        forwarded_by: Addresses of trusted reverse proxies. X-Forwarded-For is ignored from any
            other address.
        connect_proxy: URL of an HTTP proxy for outbound connections, or empty for none. It may
            contain a password, so it is never displayed.
        http_values: Whether the monitoring pages, which have no authentication, show stored values.
            "auto" hides them if the cluster has TLS or ACLs.
        snapshot_unsent_bytes_max: No further snapshot chunk is sent to a peer or client while its
            send buffer holds this many bytes, so that other messages are not delayed.
    """

    sync: SyncMode = setting(
        "inline",
        get_args(SyncMode),
        '"inline" (default) or "thread"; a thread keeps a node responsive on a slow disk',
    )
    clients_max: int = setting(1_000, "count", "maximum client connections, default 1,000")
    client_unsent_bytes_max: int = setting(
        16 * 1024 * 1024, "bytes", "send buffer, default 16 MiB; slower clients are disconnected"
    )
    peer_unsent_bytes_max: int = setting(
        32 * 1024 * 1024,
        "bytes",
        "send buffer per peer, default 32 MiB; further frames are dropped",
    )
    disk_retry_s: float = setting(
        1.0, "seconds", "seconds between retries while the disk is full, default 1"
    )
    snapshot_slice_s: float = setting(
        0.002, "seconds", "seconds per time slice when taking a snapshot, default 0.002"
    )
    snapshot_pause_s: float = setting(
        0.004, "seconds", "seconds between slices, for clients and peers, default 0.004"
    )
    snapshot_bytes_per_s: int = setting(
        512 * 1024 * 1024,
        "bytes",
        "total rate limit for serving snapshots, default 512 MiB per second",
    )
    snapshot_unsent_bytes_max: int = setting(
        512 * 1024, "bytes", "unsent snapshot data per peer, default 512 KiB"
    )
    unfinished_bytes_max: int = setting(
        128 * 1024 * 1024,
        "bytes",
        "total buffer for clients' partial frames, default 128 MiB",
        omit_default=True,
    )
    frame_timeout_s: float = setting(
        30.0,
        "seconds",
        "seconds allowed per client frame before disconnecting, default 30",
        omit_default=True,
    )
    origins: tuple[str, ...] = setting(
        (),
        "origins",
        'browser origins allowed over ws://, like ["https://a.example"]; default none',
        omit_default=True,
    )
    http: str = setting(
        "",
        "address",
        '"host:port" for /metrics, /healthz, /readyz, like "127.0.0.1:9101"; default none',
        omit_default=True,
    )
    forwarded_by: tuple[str, ...] = setting(
        (),
        "networks",
        'proxies trusted to set X-Forwarded-For, like ["10.0.0.5"]; default none',
        omit_default=True,
    )
    connect_proxy: str = setting(
        "",
        "proxy",
        'outbound proxy, like "http://user:password@host:port"; default none',
        omit_default=True,
        secret=True,
    )
    http_values: HttpValues = setting(
        "auto",
        get_args(HttpValues),
        '"show" or "hide" stored values on the dashboard; "auto" hides them with TLS',
        omit_default=True,
    )
