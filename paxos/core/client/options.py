"""The limits and timeouts of a client."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ClientOptions:
    """The limits and timeouts of one client. Sizes are in bytes and durations in seconds.

    Attributes:
        command_bytes_max: A longer command is refused without being sent.
        requests_max: The maximum number of unfinished commands, reads and watches. Further ones are
            refused without being sent.
        window_max: The maximum number of request numbers assigned above ``acked_through``. The
            client lowers it to stay below the ``session_requests_max`` that a replica reports.
        submission_commands_max: The maximum number of commands in one Submit. A small value lets
            the leader interleave other clients' commands. A larger one saves little.
        submission_bytes_max: The maximum size of the commands in one Submit. A single command may
            exceed it.
        backoff_min_s: The initial delay before trying another endpoint. Jitter reduces it by up to
            half.
        backoff_max_s: The maximum delay. The delay doubles after each failed round of all
            endpoints.
        silence_timeout_s: The response timeout. The client abandons a connection that is silent for
            this long while a response is due, be it to one request or to several in a row. It is
            also the connect timeout.
        watch_silence_timeout_s: The idle timeout while only watches are pending. After half of it,
            the client sends a keepalive probe, which any replica answers immediately. This detects
            a hung replica or a dead connection.
        silence_timeout_max_s: The maximum response timeout. After each timeout on an established
            connection, the timeout grows by a factor of up to two, because early retries would slow
            an overloaded cluster further. A response that completes a command or read resets the
            timeout to ``silence_timeout_s``.
        query_bytes_max: A longer query of a read or watch is refused without being sent. The
            default leaves space in a frame for the other fields.
    """

    command_bytes_max: int = 2 * 1024 * 1024
    requests_max: int = 65_536
    window_max: int = 8_192
    submission_commands_max: int = 100
    submission_bytes_max: int = 256 * 1024
    backoff_min_s: float = 0.1
    backoff_max_s: float = 1.0
    silence_timeout_s: float = 2.0
    watch_silence_timeout_s: float = 5.0
    silence_timeout_max_s: float = 16.0
    query_bytes_max: int = 8 * 1024 * 1024 - 2048
