"""The rules of a node whose log may belong somewhere else.

A directory that was moved looks exactly like a copy, and a copy must never vote: its original may
have voted since. So a log opens at a new address only on an operator's word, which is ``paxos
member update``, and never if the original is found running. The same word opens a file copy at its
own address. Without it, the node replaces itself as soon as the others are a quorum.

A restored log is a quorum by itself, so it first opens only once every peer has answered, and none
has another cluster's log. Restarts are not checked: a stray node must not keep a cluster that has
served from starting. A retired log never opens.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from paxos.cluster import FILE_NAME
from paxos.core.config import Part
from paxos.core.ids import NodeId
from paxos.formation.file_copy import describe_file_copy
from paxos.formation.messages import Candidate, Home, Phase, Probe, ProbeResponse
from paxos.formation.placement import Placement
from paxos.formation.retirement import describe_retirement
from paxos.formation.steps import Copied, Open, Replaced, Step, Wait
from paxos.formation.survey import CALL_WINDOW_S, Survey, unique_urls
from paxos.net.urls import address, format_url_errors

OWN_URL_TIMEOUT_S = 1.0
"""How long a restart waits to see who answers at its own URL. DNS may still have an old address."""


class DisplacedRules(Survey[None]):
    """The decision whether a log may be opened at this node's URL.

    Args:
        node: The ID of the log's node.
        home: Where the log belongs.
        is_restored: Whether the node is its cluster's only member, and must check for other
            clusters.
        retired: Why its cluster has stopped for good, if it has.
        is_confirmed: Returns whether an operator has confirmed its move to this node's URL.
        is_file_copy: Returns whether the log is a copy that no operator has confirmed.
        damage: Where the copy is corrupt, if the node has no peers.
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
        is_file_copy: Callable[[], bool],
        path: Path,
        is_restored: bool = False,
        retired: str = "",
        damage: str = "",
    ) -> None:
        super().__init__(placement, me, boot, now)
        self._node = node
        self._home = home
        self._is_confirmed = is_confirmed
        self._check_file_copy = is_file_copy
        self._is_file_copy = is_file_copy()
        self._path = path
        self._is_restored = is_restored
        self._retired = retired
        self._damage = damage

    def _phase(self, now: float) -> Phase:
        is_home = self._placement.is_at(self._home.url) and not self._home.original
        return Phase.MEMBER if is_home and not self._is_file_copy else Phase.DISPLACED

    def urls_to_probe(self, now: float, own_view: None = None) -> tuple[str, ...]:
        """See ``Survey``. The log's old address is only checked for the original."""
        if self._home.original or self._retired:
            return ()
        if self._placement.is_at(self._home.url) and not self._is_file_copy:
            return self._placement.peers if self._is_restored else (self._placement.url,)
        return unique_urls(self._home.url, *super().urls_to_probe(now, own_view))

    def answer(self, probe: Probe, now: float, own_view: None = None) -> ProbeResponse:
        """See ``Survey``."""
        return replace(super().answer(probe, now, own_view), retired=self._retired)

    def decide(self, now: float, own_view: None = None) -> Step:
        """See ``Survey``."""
        home = self._home
        url = self._placement.url
        separate_cluster = "To make a separate cluster from a copy, see `paxos recover --help`"
        if home.original:
            return Wait(
                f"{self._path} is a copy of node {self._node}, which was running at"
                f" {home.original}. A copy lacks the latest votes, so it never joins: move the"
                f" directory aside to start as a new node. {separate_cluster}. If the other one was"
                f" the copy, stop it for good, delete node-{self._node}/home here, and restart"
            )
        if self._retired:
            assert self._me.record is not None
            log = self._path / f"node-{self._node}"
            return Wait(describe_retirement(self._me.record.cluster, self._retired, log))
        for probed_url in self.urls_to_probe(now):
            if self._is_twin(self._responses.get(address(probed_url))):
                return Copied(probed_url)
        is_checked = address(home.url) in (*self._responses, *self._errors)
        is_home = self._placement.is_at(home.url)
        self._is_file_copy = self._is_file_copy and self._check_file_copy()
        if self._is_file_copy:
            if is_checked and (is_home or self._is_recorded_here()) and self._is_replaceable():
                return Replaced()
            if is_home or self._is_confirmed():
                fix = self._describe_replacement()
                return Wait(
                    describe_file_copy(self._path / FILE_NAME, self._node, url, fix, self._damage)
                )
        elif is_home:
            if is_checked or now >= self._started_at + OWN_URL_TIMEOUT_S:
                return self._wait_for_other_clusters(now) or Open(home.is_moving)
            return Wait("checking its own URL")
        elif is_checked and (self._is_confirmed() or self._is_recorded_here()):
            return self._wait_for_other_clusters(now) or Open(is_moving=True)
        file = shlex.quote(str(self._path / FILE_NAME))
        return Wait(
            f"{self._path} has the log of node {self._node}, which belongs at {home.url}, not at"
            f" {url}. If the directory or the URL is a mistake, correct it. If the node has moved"
            f" for good, run `paxos member update {self._node} --url {url} --config {file}` on this"
            f" host. {separate_cluster}"
        )

    def _wait_for_other_clusters(self, now: float) -> Wait | None:
        """Prevent a split brain: two clusters that acknowledge writes on one peer list."""
        if not self._is_restored:
            return None
        placement = self._placement
        peers = [url for url in placement.peers if not placement.is_at(url)]
        responses = [self._responses.get(address(url)) for url in peers]
        conflicts = ", ".join(
            f"{each.url} is in cluster {each.record.cluster}"
            for each in responses
            if each and each.record and self._is_foreign(each.record.cluster) and not each.retired
            if each.view or each.phase is not Phase.JOINING  # a candidate has no log to serve
        )
        if conflicts:
            return Wait(
                f"{self._path} holds a new cluster, as after a restore, but its peer {conflicts}."
                " Serving both would be a split brain. Choose one cluster to keep; one that already"
                " serves may have newer writes. Stop all nodes that are not in it, move their"
                " directories aside, and only then start them again. For separate clusters, correct"
                " the peer lists"
            )
        if self._home.is_unopened and (callers := self._describe_callers(now)):
            return Wait(
                f"{self._path} holds a new cluster, as after a restore, but running {callers}"
                " expect a member at its URL. To replace that cluster, stop them. For a separate"
                " cluster, restore at another URL"
            )
        silent = {
            url: self._probe_error(url) for url in peers if address(url) not in self._responses
        }
        if silent:
            return Wait(
                f"{self._path} holds a new cluster, as after a restore, and a peer that does not"
                f" answer may still run the old one ({format_url_errors(silent)}). Start it on an"
                " empty directory. If it is gone for good, leave it out of this node's PAXOS_PEERS"
            )
        if self._home.is_unopened and now < self._started_at + CALL_WINDOW_S:
            return Wait("checking that the old cluster has stopped")
        return None

    def _describe_replacement(self) -> str:
        """Return how to replace a copy. Only the leader can say whether it is a witness's."""
        leader = self._find_leader()
        me = leader and self._find_own_member(leader[1].configuration.members)
        if me and me.part is Part.WITNESS:
            command = f"paxos member replace {self._node} --url {self._placement.url} DIR"
            return f"stop this witness, and replace it with `{command}`"
        step = "start the other nodes"
        if len(self._placement.peers) == 1:
            step = "add the other nodes to its peer list"
        return f"{step}, and this one replaces itself, or says how to replace it"

    def _is_replaceable(self) -> bool:
        """Whether the other nodes can admit a successor. Until then, a confirmation may come."""
        if (leader := self._find_leader()) is None:
            return False
        view = leader[1]
        me = self._find_own_member(view.configuration.members)
        running = {view.node, *view.connected}
        if me is not None and (me.part is Part.WITNESS or me.node in running):
            return False
        voters = {each.voter for each in view.configuration.members if each.node in running}
        return view.configuration.quorums.is_phase2(voters)

    def _is_recorded_here(self) -> bool:
        """Whether an operator has already given the cluster this node's new URL."""
        leader = self._find_leader()
        me = leader and self._find_own_member(leader[1].configuration.members)
        return bool(me and self._placement.is_at(me.url) and not self._unreachable_reason())
