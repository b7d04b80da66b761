"""The leader's side of a membership change: validation, readiness checks and responses.

``Membership`` tracks a requested change until it is decided, and then until it is *settled*. A
change is settled once a phase-2 quorum of the new configuration's full voters has durably stored
every earlier slot *as decided*. Only then may the removed nodes be wiped.

This state is local to the leader. If it is lost, the administrator retries, which is safe.
``Configurations`` determines which configuration is in effect, from the log alone.

Based on Lamport, Malkhi and Zhou, "Reconfiguring a State Machine" (2010), and on etcd's learners: a
node becomes a voter only after it is known to be reachable and caught up.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from paxos.core.config import FEATURE, FEATURE_MEMBERSHIP, Configuration, Part
from paxos.core.ids import ClientId, Instant, NodeId, Slot, Voter
from paxos.core.messages import AdminAnswer, Status

ASKERS_MAX = 64
"""The maximum number of requests that wait for one change or one leadership transfer."""

Asker = tuple[ClientId, int]
"""A waiting client and its request number."""

Answer = tuple[ClientId, AdminAnswer]


class Standing(NamedTuple):
    """The leader's view of one node, based on its promise and recent heartbeat responses."""

    reached: bool = False
    sound: bool = False
    outbid: bool = False
    """Whether the node has promised a ballot above the leader's."""
    behind: Slot = 0
    """The node's replication lag in slots. See ``Elector.behind``."""
    promised: bool = False
    """Whether the node has promised the leader's ballot."""

    def complaint(self, alpha: int) -> str:
        """Return why the node is not ready to vote, or an empty string if it is ready."""
        if not self.reached:
            return "does not answer"
        if not self.sound:
            return "does not vote at present: is its disk full?"
        if self.outbid:
            return "has promised a higher ballot"
        return f"is {self.behind} slots behind" if self.behind > alpha else ""


NOBODY = Standing()


def obstacles(
    wanted: Configuration,
    latest: Configuration,
    standings: Mapping[Voter, Standing],
    alpha: int,
) -> list[str]:
    """Return the reasons why this leader cannot propose ``wanted`` yet.

    Every new voter must be reachable and caught up, the ready voters must form a phase-2 quorum,
    and a phase-1 quorum must have promised the leader's ballot. Learners are not checked.
    """
    complaints = {
        voter: text
        for voter in wanted.voters
        if (text := standings.get(voter, NOBODY).complaint(alpha))
    }
    new = {voter: complaints[voter] for voter in complaints if voter not in latest.quorums.voters}
    if not wanted.quorums.is_phase2(wanted.quorums.voters - complaints.keys()):
        new = complaints
    if new:
        return [f"n{voter.node} {text}" for voter, text in new.items()]
    promised = {voter for voter in wanted.voters if standings.get(voter, NOBODY).promised}
    if wanted.quorums.is_phase1(promised):
        return []
    return [f"n{v.node} has not promised" for v in wanted.voters if v not in promised]


def refusal(wanted: Configuration, latest: Configuration, features: Mapping[Voter, int]) -> str:
    """Return why ``wanted`` cannot follow ``latest`` and how to fix it, or an empty string.

    Args:
        wanted: The requested configuration.
        latest: The latest decided configuration.
        features: The highest feature level of each node that has connected.
    """
    if wanted.version != latest.version + 1:
        return (
            f"configuration {wanted.version} was made from {wanted.version - 1}, but the latest is"
            f" {latest.version}: read the members again and make the change from them"
        )
    return (
        _refusal_of_feature(wanted, latest, features)
        or _refusal_of_ids(wanted, latest)
        or _refusal_of_parts(wanted, latest)
    )


def _refusal_of_feature(
    wanted: Configuration, latest: Configuration, features: Mapping[Voter, int]
) -> str:
    if not latest.feature <= wanted.feature <= FEATURE:
        return (
            f"feature version {wanted.feature}: it is {latest.feature} now, never goes down, and"
            f" this release understands {FEATURE} at most"
        )
    same = (wanted.members, wanted.quorums) == (latest.members, latest.quorums)
    if latest.feature < FEATURE_MEMBERSHIP and not same:
        return (
            f"at feature version {latest.feature} the members are fixed:"
            f" raise it to {FEATURE_MEMBERSHIP} first (paxos upgrade)"
        )
    if wanted.feature == latest.feature:
        known_old = [v for v in wanted.everyone if features.get(v, FEATURE) < wanted.feature]
    else:
        known_old = [v for v in wanted.everyone if features.get(v, 0) < wanted.feature]
    if known_old:
        return (
            f"not known to understand feature version {wanted.feature}: {_names(known_old)};"
            " start this release there, with the same settings (`paxos status` names those that"
            " differ), let it connect, and ask again"
        )
    return ""


def _refusal_of_ids(wanted: Configuration, latest: Configuration) -> str:
    for member in wanted.members:
        before = latest.member(member.node)
        if before is None and member.node < latest.next_node:
            return (
                f"node id {member.node} was used before, and ids are never used again:"
                f" make the new node's directory anew (the next id is {latest.next_node})"
            )
        if before is not None and before.incarnation != member.incarnation:
            return (
                f"n{member.node} has another incarnation than the member of that id: a directory"
                f" that was made anew is a new node; add it with id {latest.next_node}"
            )
    if wanted.next_node < latest.next_node:
        return f"next_node must not go back: it is {latest.next_node}"
    return ""


def _refusal_of_parts(wanted: Configuration, latest: Configuration) -> str:
    urls: dict[str, NodeId] = {}
    for member in wanted.members:
        before = latest.member(member.node)
        if before is not None and (before.part is Part.WITNESS) != (member.part is Part.WITNESS):
            return (
                f"n{member.node} cannot become a witness, or stop being one: what it keeps differs;"
                " add a new node and remove this one"
            )
        if member.url and member.url in urls:
            return f"n{urls[member.url]} and n{member.node} cannot both listen at {member.url}"
        urls[member.url] = member.node
    return ""


def _names(voters: list[Voter]) -> str:
    return ", ".join(f"n{voter.node}" for voter in voters)


class Membership:
    """The membership change that a leader is working on, and the clients that wait for it.

    Args:
        timeout_s: How long a change waits for its voters before it is refused, in seconds.
    """

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._wanted: Configuration | None = None  # requested and not yet decided
        self._until = 0.0  # the deadline for proposing it
        self._askers: dict[int, list[Asker]] = {}  # waiting clients, by configuration version
        self._settled_version = 1  # the latest settled version; 1 is settled at bootstrap
        self._settled: set[Voter] = set()  # nodes that have confirmed the latest configuration
        self._asked_version = 1  # the version for which Settle was last sent

    @property
    def wanted(self) -> Configuration | None:
        """The configuration that was requested and is not decided yet."""
        return self._wanted

    def is_settled(self, version: int) -> bool:
        """Whether this node knows that the configuration of that version is settled."""
        return version <= self._settled_version

    def is_idle(self, version: int) -> bool:
        """Whether no change is requested and the configuration of that version is settled."""
        return self._wanted is None and version <= self._settled_version

    def ask(
        self,
        asker: Asker,
        wanted: Configuration,
        latest: Configuration,
        features: Mapping[Voter, int],
        now: Instant,
    ) -> AdminAnswer | None:
        """Handle a request for a change.

        Returns:
            The response if the change is already done or is refused, or None if the client must
                wait.
        """
        number = asker[1]
        if wanted == latest and self.is_settled(latest.version):
            return AdminAnswer(number, Status.DONE, 0, done_text(latest))
        text = ""
        if self._wanted not in (None, wanted):
            text = (
                f"another change is under way, to configuration {wanted.version}: wait until it is"
                " done, read the members again and make the change from them"
            )
        elif wanted not in (latest, self._wanted):
            text = refusal(wanted, latest, features)
        askers = self._askers.get(wanted.version, [])
        if len(askers) >= ASKERS_MAX:
            text = "too many wait for this change: ask again once it is done"
        if text:
            return AdminAnswer(number, Status.REFUSED, 0, text)
        self._askers[wanted.version] = [*askers, asker]
        if wanted != latest and self._wanted is None:
            self._wanted = wanted
            self._until = now.monotonic + self._timeout_s
        return None

    def give_up(self, reasons: list[str], slot: Slot, now: Instant) -> list[Answer]:
        """Refuse the requested change if ``reasons`` still block it at its deadline."""
        if self._wanted is None or not reasons or now.monotonic < self._until:
            return []
        text = (
            f"configuration {self._wanted.version} was not proposed: {'; '.join(reasons)}. Start"
            " what is down, check addresses and network, let new nodes catch up; then ask again"
        )
        return self.refuse(text, slot)

    def refuse(self, text: str, slot: Slot) -> list[Answer]:
        """Refuse the requested change, if there is one."""
        wanted, self._wanted = self._wanted, None
        return [] if wanted is None else self._answer(wanted.version, Status.REFUSED, slot, text)

    def decided(self, latest: Configuration, slot: Slot) -> list[Answer]:
        """Record that ``latest`` was decided in ``slot``, and refuse a competing request.

        This is called for every change in order, unless a snapshot skips some. A client that waits
        for a skipped change is also refused, and must read the members to learn the outcome.
        """
        self._settled = set()
        wanted, self._wanted = self._wanted, None
        if wanted in (None, latest):
            return []
        text = (
            f"another change became configuration {latest.version} first:"
            " read the members again and make the change from them"
        )
        return self._answer(wanted.version, Status.REFUSED, slot, text)

    def unsettled(self, latest: Configuration) -> list[Voter]:
        """Return the full voters of ``latest`` that have not yet confirmed it with Settled."""
        return sorted(latest.full_voters - self._settled)

    def asked_settling(self, latest: Configuration) -> None:
        """Record that Settle was sent for ``latest``."""
        self._asked_version = latest.version

    def is_asking(self, latest: Configuration) -> bool:
        """Whether Settle was already sent for ``latest``."""
        return self._asked_version == latest.version

    def handle_settled(self, voter: Voter, latest: Configuration, slot: Slot) -> list[Answer]:
        """Record that a node has durably stored, as decided, all slots before ``latest`` applies.

        A quorum of confirmations settles ``latest`` and all earlier configurations, even
        unconfirmed ones.
        """
        self._settled.add(voter)
        if not latest.quorums.is_phase2(self._settled & latest.full_voters):
            return []
        self._settled_version = latest.version
        done = sorted(version for version in self._askers if version <= latest.version)
        text = done_text(latest)
        return [each for v in done for each in self._answer(v, Status.DONE, slot, text)]

    def forget(self, client: ClientId) -> None:
        """Forget a disconnected client. Its requested change continues."""
        for version, askers in self._askers.items():
            self._askers[version] = [asker for asker in askers if asker[0] != client]

    def stop(self) -> list[ClientId]:
        """Reset after losing leadership, and return the waiting clients to redirect."""
        clients = [client for askers in self._askers.values() for client, _ in askers]
        self._askers, self._wanted, self._settled = {}, None, set()
        self._asked_version = 1
        return clients

    def _answer(self, version: int, status: Status, slot: Slot, text: str) -> list[Answer]:
        askers = self._askers.pop(version, [])
        return [(client, AdminAnswer(number, status, slot, text)) for client, number in askers]


def done_text(latest: Configuration) -> str:
    """Return the message that reports a configuration as settled."""
    members = ", ".join(f"n{m.node} {m.part.name.lower()}" for m in latest.members)
    return f"configuration {latest.version} is settled: {members}"
