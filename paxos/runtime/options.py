"""The local settings of a node's runtime.

Unlike the limits of the core, these may differ between the nodes of a cluster.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, get_args

from paxos.core.settings import setting

SyncMode = Literal["inline", "thread"]
"""Where ``Storage.sync`` (fsync) runs: in the node's event loop, or in a dedicated thread."""

HttpValues = Literal["auto", "names", "show", "hide"]
"""Whether the monitoring pages show stored values."""


@dataclass(frozen=True, slots=True)
class NodeOptions:
    """The local settings of one node. ``docs/reference/settings.md`` describes each."""

    sync: SyncMode = setting(
        "inline",
        get_args(SyncMode),
        'where fsync runs: `"inline"` or `"thread"`. With a thread, the node keeps handling'
        " heartbeats and reads during a slow fsync, but uses more CPU per write",
    )
    clients_max: int = setting(
        1_000,
        "count",
        "maximum client connections. An evicted client reconnects for its next request. Another"
        " 16 connections are reserved for administrative requests",
    )
    client_unsent_bytes_max: int = setting(
        16 * 1024 * 1024,
        "bytes",
        "send buffer per client. A client whose unread responses exceed it is disconnected. Above"
        " a quarter of this limit, large responses are held back until the client reads",
    )
    peer_unsent_bytes_max: int = setting(
        32 * 1024 * 1024,
        "bytes",
        "send buffer per peer. Above it, frames are dropped, and the protocol recovers from the"
        " loss",
    )
    disk_retry_s: float = setting(
        1.0, "seconds", "interval between checks for free space while the disk is full"
    )
    snapshot_slice_s: float = setting(
        0.002,
        "seconds",
        "uninterrupted time spent on a snapshot. It grows up to tenfold while commands prolong the"
        " pauses. Keep it far below the heartbeat interval",
    )
    snapshot_pause_s: float = setting(
        0.004, "seconds", "pause after each slice of snapshot work, to serve clients and peers"
    )
    snapshot_bytes_per_s: int = setting(
        512 * 1024 * 1024,
        "bytes",
        "rate limit for sending snapshots, across all peers. Lower it if catch-up traffic slows"
        " down clients",
    )
    snapshot_unsent_bytes_max: int = setting(
        512 * 1024,
        "bytes",
        "maximum queued snapshot data per peer, so that votes are not delayed behind it",
    )
    unfinished_bytes_max: int = setting(
        128 * 1024 * 1024,
        "bytes",
        "maximum total size of partially received client frames",
        omit_default=True,
    )
    frame_timeout_s: float = setting(
        30.0,
        "seconds",
        "a client is disconnected if a frame takes longer than this to arrive, or if large"
        " responses wait this long for it to read",
        omit_default=True,
    )
    origins: tuple[str, ...] = setting(
        (),
        "origins",
        'browser origins that may connect over `ws://`, such as `["https://console.example"]`.'
        " Other origins get a 403. Clients that send no `Origin` header are accepted. The"
        " monitoring port also answers to these host names",
        omit_default=True,
    )
    http: str = setting(
        "",
        "address",
        "host and port of the [monitoring endpoints](../operate/monitoring.md), such as"
        ' `"127.0.0.1:9101"` or `"[::1]:9101"`. Empty disables them',
        omit_default=True,
    )
    forwarded_by: tuple[str, ...] = setting(
        (),
        "networks",
        "addresses of [reverse proxies](../operate/security.md#reverse-proxies)"
        " whose `X-Forwarded-For`"
        ' header is trusted, such as `["10.0.0.5", "10.0.1.0/24"]`',
        omit_default=True,
    )
    connect_proxy: str = setting(
        "",
        "proxy",
        "[HTTP proxy](../operate/security.md#outbound-proxy)"
        " for this machine's outbound connections,"
        ' such as `"http://user:password@host:port"`',
        omit_default=True,
        secret=True,
    )
    http_values: HttpValues = setting(
        "auto",
        get_args(HttpValues),
        '[who sees the dashboard](../operate/monitoring.md#who-sees-what). `"auto"` and'
        ' `"hide"`: this machine, without stored values. `"names"`: any machine, without stored'
        ' values. `"show"`: any machine, with them',
        omit_default=True,
    )
