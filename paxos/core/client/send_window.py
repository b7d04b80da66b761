"""The send window: how many commands, and how many bytes, a client keeps in flight.

A command that waits in the client can be overtaken, and is definitely not applied if it times out.
In a socket buffer it delays lease renewals, and at the leader its timeout has an unknown outcome.
So the window holds about what the cluster completes in a second.

The window is measured in *rounds*. A round starts when commands are sent, and ends when the last
of them has ended. What completed meanwhile, divided by the round's duration, is the throughput.

A second connection for reads and lease renewals would also let them overtake bulk writes, but would
double the connections and sessions.
"""

from __future__ import annotations

import math
from collections.abc import Container

INITIAL_BYTES = 1024 * 1024
"""Before the link is measured, a lease renewal waits behind at most this much, or one command."""

INITIAL_COMMANDS = 2048
"""The initial number of commands on a short link. At 3 ms each, they meet the default timeout."""

_INITIAL_COMMANDS_PER_S = 200_000
"""A long link starts with enough commands for this rate, so a cold burst needs one round trip."""

BYTES_MAX = 8 * 1024 * 1024
"""This fills 1 Gbit/s over 60 ms, and is an eighth of the leader's default queue limit."""

SHORT_LINK_BYTES_MAX = 3 * 1024 * 1024
"""Three batches keep a nearby leader busy. More would only delay reads and lock calls."""

_LONG_LINK_S = 0.025
"""Below this round trip, ``SHORT_LINK_BYTES_MAX`` fills 1 Gbit/s."""

_PIPELINE_DEPTH = 3
"""A long link may hold this multiple of its bandwidth-delay product."""

COMMANDS_MIN, BYTES_MIN = 8, 16 * 1024
"""The smallest window, so that one command without a response does not block all others."""

QUEUE_DELAY_MAX_S = 1.0
"""The window shrinks if a round takes this much longer than the base latency."""

_QUEUE_DELAY_MIN_S = 0.25
"""The window grows if a round takes less than this plus twice the base latency."""

_BASE_LATENCY_MAX_S = 2.0
"""A longer wait for the first result is attributed to slow commands or a queue."""

IDLE_RESET_S = 1.0
"""After this long without commands, the measurements are obsolete."""

_LATENCY_MARGIN = 1.5
"""Rounds vary, so a delayed command is sent only with this multiple of their duration left."""


class SendWindow:
    """The limits on one connection's commands in flight.

    Args:
        handshake_s: How long it took to connect, which tells a long link from a short one.

    Attributes:
        commands_max: The current limit on commands. It ignores the session's fixed limit.
        bytes_max: The current limit on their size.
        is_backlogged: Whether the window left commands unsent. The sender sets it.
    """

    def __init__(self, handshake_s: float = 0.0) -> None:
        self._initial_commands = max(INITIAL_COMMANDS, int(handshake_s * _INITIAL_COMMANDS_PER_S))
        self._handshake_s = handshake_s
        # The shortest round with little data. Unlike the handshake, it includes the quorum.
        self._commit_latency_s = math.inf
        self._active_at = -math.inf
        self._started_at = 0.0  # of the round
        self._is_timing_base_latency = False  # the round started with nothing in flight
        self._completed_commands = self._completed_bytes = 0  # in the round
        self._reset()

    def _reset(self) -> None:
        self.commands_max, self.bytes_max = self._initial_commands, INITIAL_BYTES
        self.is_backlogged = False
        self._last_token = 0  # the round's last command, or 0 between rounds
        # The latency without a queue. A smaller window cannot shorten a long link or a slow fsync.
        self._base_latency_s = 0.0
        self._latest_round_s = self._previous_round_s = 0.0

    def refresh(self, now: float, is_empty: bool) -> None:
        """Update the limits before sending. ``is_empty`` says that no command is in flight."""
        if is_empty and now - self._active_at >= IDLE_RESET_S:
            self._reset()
        elif self._last_token and now - self._started_at > QUEUE_DELAY_MAX_S:
            self._shrink_if_slow(now - self._started_at)

    def earliest_useful_deadline(self, now: float) -> float:
        """Return the deadline below which a delayed command would time out in flight.

        Under sustained overload, the oldest waiting command is always about to expire. Sending
        such commands would make every outcome unknown. One slow round proves no overload, so the
        shorter of the last two counts.
        """
        return now + _LATENCY_MARGIN * min(self._latest_round_s, self._previous_round_s)

    def on_sent(self, now: float, last_token: int, was_empty: bool) -> None:
        """Record that commands were sent, and start a round unless one is in progress."""
        self._active_at = now
        if not self._last_token:
            self._last_token, self._started_at = last_token, now
            self._is_timing_base_latency = was_empty
            self._completed_commands = self._completed_bytes = 0

    def on_results(self, now: float, commands: int, size: int, unfinished: Container[int]) -> None:
        """Record that ``commands`` of ``size`` bytes completed. ``unfinished`` holds tokens."""
        self._active_at = now  # also for late results: the cluster is still busy with them
        if not (commands and self._last_token):
            return
        self._completed_commands += commands
        self._completed_bytes += size
        elapsed_s = now - self._started_at
        if self._is_timing_base_latency:
            self._is_timing_base_latency = False
            self._base_latency_s = elapsed_s
        if self._last_token in unfinished:
            return
        self._last_token = 0
        if elapsed_s < self._commit_latency_s and self._completed_bytes < BYTES_MIN:
            self._commit_latency_s = elapsed_s
        self._previous_round_s, self._latest_round_s = self._latest_round_s, elapsed_s
        if elapsed_s > QUEUE_DELAY_MAX_S and self._shrink_if_slow(elapsed_s):
            return
        # A lightly loaded client has no use for more than the initial window.
        if (
            self.is_backlogged
            or self.commands_max < self._initial_commands
            or self.bytes_max < INITIAL_BYTES
        ):
            self._grow(elapsed_s)

    def discard_round(self) -> None:
        """Stop timing, because the replica rejected commands and so is not working on them."""
        self._last_token = 0

    @property
    def _round_max_s(self) -> float:
        return min(self._base_latency_s, _BASE_LATENCY_MAX_S) + QUEUE_DELAY_MAX_S

    def _shrink_if_slow(self, elapsed_s: float) -> bool:
        scale = self._round_max_s / elapsed_s
        if scale >= 1:
            return False
        self.commands_max = max(int(self._completed_commands * scale), COMMANDS_MIN)
        self.bytes_max = min(max(int(self._completed_bytes * scale), BYTES_MIN), BYTES_MAX)
        return True

    def _grow(self, elapsed_s: float) -> None:
        target_s = min(2 * self._base_latency_s + _QUEUE_DELAY_MIN_S, self._round_max_s)
        elapsed_s = max(elapsed_s, 1e-6)
        scale = target_s / elapsed_s
        commands, size = int(self._completed_commands * scale), int(self._completed_bytes * scale)
        if elapsed_s < _QUEUE_DELAY_MIN_S:
            # A client that sends little measures little throughput, but must recover too.
            commands = max(commands, min(2 * self.commands_max, self._initial_commands))
            size = max(size, min(2 * self.bytes_max, INITIAL_BYTES))
        self.commands_max = max(self.commands_max, commands)
        self.bytes_max = min(max(self.bytes_max, size), self._pipeline_bytes(elapsed_s))

    def _pipeline_bytes(self, elapsed_s: float) -> int:
        """Return the window that fills the link at the throughput of this round."""
        delay_s = self._handshake_s / 2  # a handshake takes about two round trips
        if self._commit_latency_s < math.inf:
            delay_s = max(delay_s, self._commit_latency_s)
        delay_s = min(delay_s, elapsed_s)  # a stall may have prolonged those measurements
        if delay_s < _LONG_LINK_S:
            return SHORT_LINK_BYTES_MAX
        size = int(_PIPELINE_DEPTH * delay_s * self._completed_bytes / elapsed_s)
        return min(max(size, SHORT_LINK_BYTES_MAX), BYTES_MAX)
