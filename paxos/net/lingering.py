"""Lingering close: a channel stays open until its last frame, such as a refusal, has been sent.

``Channel.close`` may drop the send buffer. A transport that sends from a task would therefore lose
every frame that is followed at once by a close.
"""

from __future__ import annotations

import math

import trio

from paxos.transport import Channel

LINGER_S = 3.0
"""How long a channel may take to send. By then, the other side's handshake has timed out."""

LINGERING_MAX = 256
"""The maximum number of lingering channels, as for pending handshakes. The oldest is closed."""

POLL_INTERVAL_S = 0.01
"""How often the send buffers are checked, because a channel does not report an empty one."""


class LingeringChannels:
    """The channels that wait to be closed. Their owner calls ``poll`` at each ``next_poll``."""

    def __init__(self) -> None:
        self._deadlines: dict[Channel, float] = {}  # oldest first

    def __len__(self) -> int:
        return len(self._deadlines)

    def close_when_sent(self, channel: Channel) -> None:
        """Close a channel now if its send buffer is empty, or else in a later ``poll``."""
        if not _is_sending(channel):
            channel.close()
            return
        self._deadlines[channel] = trio.current_time() + LINGER_S
        if len(self._deadlines) > LINGERING_MAX:
            self._close(next(iter(self._deadlines)))

    def next_poll(self) -> float:
        """Return when ``poll`` is due, on trio's clock."""
        return trio.current_time() + POLL_INTERVAL_S if self._deadlines else math.inf

    def poll(self) -> None:
        """Close the channels that have sent everything, or whose time is up."""
        now = trio.current_time()
        for channel, deadline in list(self._deadlines.items()):
            if now >= deadline or not _is_sending(channel):
                self._close(channel)

    def close_all(self) -> None:
        """Close every channel now."""
        for channel in list(self._deadlines):
            self._close(channel)

    def _close(self, channel: Channel) -> None:
        del self._deadlines[channel]
        channel.close()


def _is_sending(channel: Channel) -> bool:
    return channel.unsent_bytes > 0 and not channel.closed
