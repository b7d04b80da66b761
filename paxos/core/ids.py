"""Identifier types and clock readings used throughout the core."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

NodeId = int
"""A node's permanent ID, starting at 1. The ID of a replaced node is never reused."""

Slot = int
"""A position in the log, starting at 1. Slot 0 is the position before the first entry."""

ClientId = int
"""The ID of a client connection. It is valid only on one node, until that node restarts."""

SessionId = int
"""The ID of a client session, assigned by the replicated session table."""

RequestNumber = int
"""The sequence number of a request within its session, starting at 1."""

CLOSE_REQUEST: RequestNumber = 2**63 - 2
"""The number of the request that closes a session: the highest one that a Submit can have.

Every replica refuses it without applying a command, because it is beyond the session's window, and
still discards the acknowledged results. A client can therefore send it at any feature level.
"""


_REQUEST_NAME_PATTERN = re.compile(r"[0-9]{1,19}\.[0-9]{1,19}")


class RequestName(NamedTuple):
    """The user-visible ID of a command: its session and request number, such as ``17.42``."""

    session: SessionId
    number: RequestNumber

    def __str__(self) -> str:
        return f"{self.session}.{self.number}"

    @classmethod
    def read(cls, text: str) -> RequestName:
        """Parse a request name in the format that ``str`` produces.

        Raises:
            ValueError: ``text`` is not a valid request name.
        """
        if (
            not _REQUEST_NAME_PATTERN.fullmatch(text)
            or max(name := cls(*map(int, text.split(".")))) >> 63
        ):
            raise ValueError(f"{text!r} is not a request name: use the form 17.42, as in errors")
        return name


class Voter(NamedTuple):
    """A node ID and the incarnation of its data directory. A vote counts only if both match.

    The incarnation is a random number generated when the data directory is created. It
    distinguishes a recreated directory from the one whose promises the cluster relies on.
    """

    node: NodeId
    incarnation: int

    def __str__(self) -> str:
        return f"n{self.node}"


class Instant(NamedTuple):
    """One reading of a node's clocks, taken by the runtime.

    The safety of consensus does not depend on any of these clocks.

    Attributes:
        monotonic: Seconds, used for deadlines. This clock may stop while the machine is suspended.
        wall: Microseconds since the Unix epoch, used for replicated timestamps.
        slept: The total suspended time that ``monotonic`` did not count, in microseconds.
    """

    monotonic: float
    wall: int
    slept: int = 0

    @property
    def elapsed(self) -> int:
        """Microseconds since an arbitrary fixed point, including time spent suspended."""
        return int(self.monotonic * 1e6) + self.slept


new_instant: Callable[[tuple[float, int, int]], Instant] = partial(tuple.__new__, Instant)
"""A faster constructor, because every event loop iteration creates an ``Instant``."""
