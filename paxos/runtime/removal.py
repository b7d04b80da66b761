"""Detection of a node's own removal from the cluster, so that it can shut down safely.

A node normally learns of its removal from its log. A node that was down at the time does not,
because the members neither dial nor accept it. So after a long time without a leader, a node
requests the status of every member that it knows, as a client would.

Invariant: a node is released only after a leader has reported that a configuration without
that node is settled (see ``paxos.core.consensus.membership``). Until then, a quorum may still need
the data on the node's disk.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from paxos.codec.configuration_json import configuration_from_fields
from paxos.core.config import Governing
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import Slot, Voter
from paxos.logging.setup import logger

if TYPE_CHECKING:
    from paxos.core.ids import NodeId
    from paxos.core.replica import ReplicaStatus

CHECK_INTERVAL_FACTOR = 2
"""Interval between checks, in election timeouts."""

LEADERLESS_CHECKS_MAX = 5
"""After this many consecutive checks without a leader, the node starts polling members."""

POLL_BACKOFF_MAX_S = 30.0
"""Maximum backoff between rounds of polling, which keeps a long outage cheap."""

POLLED_URLS_MAX = 200
"""Maximum number of nodes polled in one round."""

StatusDocument = Mapping[str, Any]
FetchStatus = Callable[[str], Awaitable[StatusDocument | None]]
"""Requests the status of the node at a URL. Returns None if there is no response."""


class Removal(NamedTuple):
    """What a node knows about its own removal.

    Attributes:
        version: The version of an active configuration that excludes this node.
        settled: Whether a leader has reported that configuration as settled, so this node is no
            longer needed.
    """

    version: int
    settled: bool

    def __str__(self) -> str:
        text = f"removed from the cluster by configuration {self.version}"
        return f"{text}: this directory may be deleted" if self.settled else text


class RemovalWatcher:
    """Detects whether this node was removed.

    Args:
        me: This node.
        election_timeout_s: See ``Timing``.
        status: Returns the replica's status.
        urls: Returns the URLs of the known members.
        fetch_status: Requests the status of one member.
    """

    def __init__(
        self,
        me: Voter,
        election_timeout_s: float,
        status: Callable[[], ReplicaStatus],
        urls: Callable[[], Iterable[str]],
        fetch_status: FetchStatus,
    ) -> None:
        self._me = me
        self._interval_s = CHECK_INTERVAL_FACTOR * election_timeout_s
        self._status = status
        self._urls = urls
        self._fetch_status = fetch_status
        self._log = logger(node=me.node)
        self._leaderless_checks = 0  # consecutive checks without a leader
        self._removal_complete = trio.Event()
        self.removal: Removal | None = None
        """The known removal, or None while this node considers itself a member."""

    async def wait_for_removal(self) -> Removal:
        """Wait until this node was removed and is no longer needed."""
        await self._removal_complete.wait()
        assert self.removal is not None
        return self.removal

    async def run(self) -> None:
        """Check periodically until this node is released."""
        pause_s = self._interval_s
        while not self._removal_complete.is_set():
            await trio.sleep(pause_s)
            pause_s = self._interval_s
            self.check()
            if self.removal is not None or self._leaderless_checks > LEADERLESS_CHECKS_MAX:
                await self._poll_members()
            if self.removal is None and self._leaderless_checks > LEADERLESS_CHECKS_MAX:
                pause_s = min(
                    self._interval_s * (self._leaderless_checks - LEADERLESS_CHECKS_MAX),
                    POLL_BACKOFF_MAX_S,
                )

    def check(self) -> None:
        """Check the local replica's status for a removal."""
        status = self._status()
        self._leaderless_checks = 0 if status.leader else self._leaderless_checks + 1
        # A removed leader must first settle the change and transfer leadership.
        if status.removed and status.role != "leader" and status.governing:
            self._record_removal(Removal(status.governing[0].configuration.version, False))

    async def _poll_members(self) -> None:
        """Poll the members, and the members that they list, until a leader releases this node."""
        pending_urls = list(self._urls())
        visited: set[str] = set()
        while (
            pending_urls and len(visited) < POLLED_URLS_MAX and not self._removal_complete.is_set()
        ):
            url = pending_urls.pop(0)
            if url in visited or not url:
                continue
            visited.add(url)
            status = await self._fetch_status(url)
            if status is None:
                continue
            try:
                latest = configuration_from_fields(status["configuration"])
                removal = removal_from_status(self._me, latest, status)
            except LookupError, TypeError, ValueError, ConfigurationInvalid:
                continue  # another release, with an incompatible status format
            pending_urls += [member.url for member in latest.configuration.members]
            if removal is not None and self._status().role != "leader":
                self._record_removal(removal)

    def _record_removal(self, removal: Removal) -> None:
        previous = self.removal
        if previous is not None and (previous.settled or not removal.settled):
            return
        self.removal = removal
        self._log.warning(str(removal), code="node_removed", configuration=removal.version)
        if removal.settled:
            self._removal_complete.set()


def removal_from_status(me: Voter, latest: Governing, status: StatusDocument) -> Removal | None:
    """Return this node's removal according to another node's status, or None.

    Args:
        me: This node.
        latest: The latest configuration in the other node's status.
        status: The other node's status.
    """
    configuration = latest.configuration
    node: NodeId = me.node
    decided_through: Slot = int(status.get("decided_through", 0))
    if node >= configuration.next_node or configuration.member(node) is not None:
        return None
    if latest.first > decided_through + 1:
        return None  # an older configuration still covers a slot, and may need this node's vote
    # Only a leader knows whether a change is settled. A settled change stays settled, so a deposed
    # leader's report is valid too.
    settled = status.get("role") == "leader" and status.get("settled") is True
    return Removal(configuration.version, settled)
