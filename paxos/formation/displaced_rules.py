"""The rules of a node whose log may belong somewhere else.

A directory that was moved looks exactly like a copy, and a copy must never vote: its original may
have voted since. So a log opens at a new address only on an operator's word, which is ``paxos
member update``, and never if the original is found running.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable
from pathlib import Path

from paxos.cluster import FILE_NAME
from paxos.core.ids import NodeId
from paxos.formation.messages import Candidate, ClusterView, Home, Phase
from paxos.formation.placement import Placement, address
from paxos.formation.steps import Copied, Open, Step, Wait
from paxos.formation.survey import Survey, unique_urls

OWN_URL_TIMEOUT_S = 1.0
"""How long a restart waits to see who answers at its own URL. DNS may still have an old address."""


class DisplacedRules(Survey):
    """The decision whether a log may be opened at this node's URL.

    Args:
        node: The ID of the log's node.
        home: Where the log belongs.
        is_confirmed: Returns whether an operator has confirmed its move to this node's URL.
        path: The node's directory, for messages. The other arguments are those of ``Survey``.
    """

    def __init__(
        self,
        placement: Placement,
        me: Candidate,
        boot: int,
        now: float,
        *,
        node: NodeId,
        home: Home,
        is_confirmed: Callable[[], bool],
        path: Path,
    ) -> None:
        super().__init__(placement, me, boot, now)
        self._node = node
        self._home = home
        self._is_confirmed = is_confirmed
        self._path = path

    def _phase(self, now: float) -> Phase:
        is_home = self._placement.is_at(self._home.url) and not self._home.original
        return Phase.MEMBER if is_home else Phase.DISPLACED

    def urls_to_probe(self, now: float, own_view: ClusterView | None = None) -> tuple[str, ...]:
        """See ``Survey``. The log's old address is only checked for the original."""
        if self._home.original:
            return ()
        if self._placement.is_at(self._home.url):
            return (self._placement.url,)
        return unique_urls(self._home.url, *super().urls_to_probe(now))

    def decide(self, now: float, own_view: ClusterView | None = None) -> Step:
        """See ``Survey``."""
        home, url = self._home, self._placement.url
        separate_cluster = "To make a separate cluster from a copy, see `paxos recover --help`"
        if home.original:
            return Wait(
                f"{self._path} is a copy of node {self._node}, which was running at"
                f" {home.original}. A copy lacks the latest votes, so it never joins: move the"
                f" directory aside to start as a new node. {separate_cluster}. If the other one was"
                f" the copy, stop it for good, delete node-{self._node}/home here, and restart"
            )
        for probed_url in self.urls_to_probe(now):
            if self._is_twin(self._responses.get(address(probed_url))):
                return Copied(probed_url)
        is_checked = address(home.url) in (*self._responses, *self._errors)
        if self._placement.is_at(home.url):
            if is_checked or now >= self._started_at + OWN_URL_TIMEOUT_S:
                return Open(home.is_moving)
            return Wait("checking its own URL")
        if is_checked and (self._is_confirmed() or self._is_recorded_here()):
            return Open(is_moving=True)
        file = shlex.quote(str(self._path / FILE_NAME))
        return Wait(
            f"{self._path} has the log of node {self._node}, which belongs at {home.url}, not at"
            f" {url}. If the directory or the URL is a mistake, correct it. If the node has moved"
            f" for good, run `paxos member update {self._node} --url {url} --config {file}` on this"
            f" host. {separate_cluster}"
        )

    def _is_recorded_here(self) -> bool:
        """Whether an operator has already given the cluster this node's new URL."""
        leader = self._find_leader()
        me = leader and self._find_own_member(leader[1].configuration.members)
        return bool(me and self._placement.is_at(me.url) and not self._unreachable_reason())
