"""Runs scenario files, which record every message, write and response of one schedule.

A file in ``scenarios/`` has directives, a line of dashes, and the resulting trace. The test runs
the directives and compares the whole text. After an intended change::

    python -m tests.core.scenario_runner

regenerates all files, and the diff shows the effect on the protocol.

======================  ==========================================================================
``voters 1 2 3``        begin with these nodes; ``alpha=2`` sets the window, ``kept=1`` how many
                        slots stay in the log below a snapshot, and with ``leader=1`` that node
                        leads already and client 7 has its session, in slot 1; ``distant=1``
                        makes the links long, and ``confirm=1`` confirms results
``campaign 2``          the node is asked to take over, and issues a ballot
``open 7 at 1``         client 7 opens a session at a node
``write x by 7 at 1``   the client writes it there
``read by 8 at 2``      a client reads there, linearizably
``subscribe 7 at 2``    the client asks that node for its results too
``edit 3``              the node's code changes: its writes now have another result
``deliver``             deliver messages until none is pending; ``deliver 1>2 Accept`` delivers
                        only what goes from 1 to 2 and is an Accept (``1>``, ``>2``: one end)
``lose``                drop pending messages, selected in the same way
``wait 0.02``           seconds pass, and nothing is delivered
``run 9 without 1>3``   time passes, other messages arrive, and only role changes are recorded
``crash 1``             the process ends; ``start 1`` starts it again from its disk
``snapshot 1``          an administrator asks a node for a snapshot
``join 4``              make an empty node
``members 1 2 4 at 1``  ask the leader for these voters
======================  ==========================================================================

The heartbeat interval is so long that only heartbeats with new information are sent.
"""

from __future__ import annotations

import re
import zlib
from pathlib import Path

from paxos.codec import encode_submission, wrap_submission
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.proposer import Phase
from paxos.core.effects import Compact, Effect, Persist, Reply, SaveSnapshot
from paxos.core.events import Event, ReadsRequested, Received, ResultsSubscribed
from paxos.core.ids import ClientId, NodeId, SessionId, Slot
from paxos.core.limits import Limits, Timing
from paxos.core.messages import (
    Computed,
    FreshRead,
    Level,
    OpenSession,
    Read,
    Reconfigure,
    SessionOpened,
    Submit,
    TakeOver,
    TakeSnapshot,
)
from paxos.core.replica import Replica
from paxos.core.serving.confirmation.coordinator import ConfirmationSetup
from paxos.testing.stepped import InFlightMessage, MessageFilter, SteppedCluster
from tests.core.consensus.membership_helpers import member_roles, next_configuration
from tests.core.replica_helpers import Register

SCENARIOS = Path(__file__).parent / "scenarios"
SEPARATOR = "----"
SLOW_TIMING = Timing(heartbeat_interval_s=1000.0, election_timeout_s=3000.0)

PHASE_TEXT = {
    Phase.IDLE: "has given up",
    Phase.PREPARING: "campaigns with",
    Phase.LEADING: "leads with",
    Phase.READING: "only confirms reads with",
}
ROLE_CHANGE = re.compile("|".join([*PHASE_TEXT.values(), "is outvoted"]))


class TracingCluster(SteppedCluster):
    """A cluster that records a trace."""

    def __init__(
        self,
        voters: list[NodeId],
        leader: NodeId = 0,
        alpha: int = 16,
        kept: int = 1000,
        distant: int = 0,
        confirm: int = 0,
    ) -> None:
        self._confirms = confirm
        self._registers: dict[NodeId, Register] = {}
        self.told: list[str] = []
        self._values = {"00000000": "time"}  # keyed by the checksum in a batch's text form
        self._sessions: dict[ClientId, SessionId] = {}
        self._requests: dict[ClientId, int] = {}
        self._outvoted: set[NodeId] = set()
        self._known: dict[NodeId, tuple[Phase, Slot]] = {}
        limits = Limits(kept_entries=kept)
        super().__init__(voters, alpha=alpha, limits=limits, timing=SLOW_TIMING)
        self.advance(0.0)  # everybody's first heartbeat
        self.advance(0.01 * distant)
        self.settle()
        if leader:
            for line in (f"campaign {leader}", "deliver", f"open 7 at {leader}", "deliver"):
                run_directive(self, line)
        self.told.clear()

    def _say(self, text: str) -> None:
        text = re.sub(r"batch\[\d+B (\w+) @\d+\]", lambda m: self._values[m[1]], text)
        self.told.append(re.sub(r"#\d+ ", "", text))  # heartbeats begin with a random number

    def _name(self, submission: Submit | OpenSession, text: str) -> None:
        wrapped = wrap_submission(encode_submission(submission))
        self._values[f"{zlib.crc32(wrapped):08x}"] = text

    def _confirmation_setup(self, node: NodeId) -> ConfirmationSetup:
        return ConfirmationSetup(frozenset("r" * self._confirms))

    # --- tracing ---

    def start(self, node: NodeId) -> Replica:
        register = self._registers[node] = Register()
        self._machines = lambda: {"r": register}
        replica = super().start(node)
        self._known[node] = (Phase.IDLE, replica.learner.decided_through)
        return replica

    def step_replica(self, node: NodeId, event: Event) -> list[Effect]:
        if isinstance(event, Received) and not isinstance(event.message, TakeOver):
            self._say(f"{event.sender.node} > {node}  {describe(event.message)}")
        effects = super().step_replica(node, event)
        self._tell_news(node)
        for effect in effects:
            if isinstance(effect, Reply):
                self._say(f"    {node} answers client {effect.client}: {effect.message}")
                if isinstance(effect.message, SessionOpened):
                    self._sessions[effect.client] = effect.message.session
            elif isinstance(effect, SaveSnapshot | Compact):
                self._say(f"    {node}: {effect}")
        return effects

    def _tell_news(self, node: NodeId) -> None:
        replica, (phase, through) = self.replicas[node], self._known[node]
        proposer, decided_through = replica.proposer, replica.learner.decided_through
        self._known[node] = (proposer.phase, decided_through)
        if decided_through > through:
            self._say(f"    {node} knows what is decided through slot {decided_through}")
        if replica.confirmation.votes.outvoted_at and node not in self._outvoted:
            self._outvoted.add(node)
            self._say(f"    {node} is outvoted")
        if proposer.phase is not phase:
            self._say(f"    {node} {PHASE_TEXT[proposer.phase]} {proposer.ballot}")

    def make_durable(self, node: NodeId, persist: Persist) -> None:
        for record in persist.records:
            self._say(f"    {node} writes: {record}")
        super().make_durable(node, persist)

    # --- directives ---

    def do_campaign(self, node: str) -> None:
        """Simulate a leadership transfer, so that no election timeout is needed."""
        promised = self.replicas[int(node)].acceptor.promised
        other = next(each for each in self.voters if each.node != int(node))
        ballot = promised if promised.node else Ballot(0, other.node)
        self.handle(int(node), Received(self.identity[ballot.node], TakeOver(ballot)))

    def do_open(self, client: str, _at: str, node: str) -> None:
        opening = OpenSession(int(client))
        self._name(opening, f"session for client {client}")
        self.submit(int(node), int(client), opening)

    def do_write(self, text: str, _by: str, client: str, _at: str, node: str) -> None:
        number = self._requests[int(client)] = self._requests.get(int(client), 0) + 1
        submission = Submit(self._sessions[int(client)], number, 0, "r", (text.encode(),))
        self._name(submission, f"write {text}")
        self.submit(int(node), int(client), submission)

    def do_read(self, _by: str, client: str, _at: str, node: str) -> None:
        read = Read(1, Level.LINEARIZABLE, "r", b"", 0)
        if not self.replicas[int(node)].proposer.leading:
            read = FreshRead(1, Level.LINEARIZABLE, "r", b"", 0, 0)
        self.handle(int(node), ReadsRequested([(int(client), read)]))

    def do_subscribe(self, client: str, _at: str, node: str) -> None:
        self.handle(int(node), ResultsSubscribed(int(client), self._sessions[int(client)]))

    def do_edit(self, node: str) -> None:
        self._registers[int(node)].count += 100

    def do_run(self, seconds: str, *words: str) -> None:
        cut = [message_filter((link,)) for link in words[1:]]
        before = len(self.told)
        self.run(float(seconds), lambda m: not any(each(m) for each in cut), step=100.0)
        self.told[before:] = filter(ROLE_CHANGE.search, self.told[before:])

    def do_deliver(self, *words: str) -> None:
        self.settle(message_filter(words))

    def do_lose(self, *words: str) -> None:
        for each in filter(message_filter(words), self.messages):
            self._say(f"{each.source} > {each.target}  {each.message} is lost")
        self.drop(message_filter(words))

    def do_wait(self, seconds: str) -> None:
        self.advance(float(seconds))

    def do_crash(self, node: str) -> None:
        self.stop(int(node))

    def do_start(self, node: str) -> None:
        self.start(int(node))

    def do_snapshot(self, node: str) -> None:
        self.send_admin(int(node), TakeSnapshot(1))

    def do_join(self, node: str) -> None:
        self.join(int(node))

    def do_members(self, *words: str) -> None:
        *nodes, _at, leader = words
        latest = self.configuration(int(leader))
        self.send_admin(
            int(leader), Reconfigure(1, next_configuration(latest, member_roles(map(int, nodes))))
        )


def describe(message: object) -> str:
    """Return the text of a message. That of a vote on results shows the digests."""
    if not isinstance(message, Computed):
        return str(message)
    vote, confirmed = (f"{d.slot}:{d.digest[:2].hex()}" for d in (message.vote, message.confirmed))
    names = ("WAITING", "DISPUTED", "SUSPENDED")
    flags = "".join(f" {name.lower()}" for name in names if message.flags & getattr(Computed, name))
    return f"Computed({vote} confirmed={confirmed}{flags})"


def message_filter(words: tuple[str, ...]) -> MessageFilter:
    """Return a predicate for the messages that a directive selects."""

    def wanted(transit: InFlightMessage) -> bool:
        for word in words:
            source, arrow, target = word.partition(">")
            if arrow:
                if source and int(source) != transit.source:
                    return False
                if target and int(target) != transit.target:
                    return False
            elif type(transit.message).__name__ != word:
                return False
        return True

    return wanted


def run_directive(cluster: TracingCluster | None, line: str) -> TracingCluster:
    """Execute one directive; ``voters`` creates the cluster."""
    word, *words = line.split()
    if word == "voters":
        nodes = [int(each) for each in words if each.isdigit()]
        options = dict(each.split("=") for each in words if not each.isdigit())
        return TracingCluster(nodes, **{name: int(number) for name, number in options.items()})
    assert cluster is not None, "a story begins with its voters"
    getattr(cluster, f"do_{word}")(*words)
    return cluster


def run_scenario(text: str) -> str:
    """Run a scenario's directives and return them with the resulting trace."""
    cluster: TracingCluster | None = None
    blocks = []
    for block in text.strip().split("\n\n"):
        directives = block.partition(f"\n{SEPARATOR}")[0]
        lines = [line for line in directives.splitlines() if not line.startswith("#")]
        for line in lines:
            cluster = run_directive(cluster, line)
        told = []
        if cluster is not None:
            told, cluster.told = cluster.told, []
        blocks.append("\n".join([directives, SEPARATOR, *told] if told else [directives]))
    return "\n\n".join(blocks) + "\n"


if __name__ == "__main__":
    for path in sorted(SCENARIOS.glob("*.txt")):
        path.write_text(run_scenario(path.read_text()))
