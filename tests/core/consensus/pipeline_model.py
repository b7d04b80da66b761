"""A virtual-time model that measures each client's queueing latency at the proposer.

The cluster is a pipeline. A slot is decided after a round trip, but not before the earlier slots
and its own commands are applied. The results do not depend on the host's speed.
"""

from __future__ import annotations

from heapq import heappop, heappush
from itertools import count

from paxos.core.client.protocol import ClientOptions
from paxos.core.config import Configuration, Configurations
from paxos.core.consensus.ballot import BALLOT_ZERO
from paxos.core.consensus.proposer import Proposer
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import ClientId, Instant, Voter
from paxos.core.limits import DEFAULT_TIMING, Limits
from paxos.core.messages import Promise

COMMAND_BYTES = 100
COST_S = 15e-6
"""The total processing time of one command."""
WRITE_S = 3e-4
"""The latency of the leader's own durable write."""

ME = Voter(1, 101)
VOTERS = (ME, Voter(2, 102), Voter(3, 103))


class PipelineModel:
    """Clients that each keep a fixed number of commands in flight.

    Args:
        outstanding: The number of commands in flight, by client.
        round_trip_s: The round-trip time of an idle cluster.
        submission_commands: The maximum number of commands per submission.
    """

    def __init__(
        self,
        outstanding: dict[ClientId, int],
        round_trip_s: float,
        submission_commands: int = ClientOptions().submission_commands_max,
    ) -> None:
        configurations = Configurations(Configuration(1, Quorums.majority(VOTERS)), 64)
        self.proposer = Proposer(ME, configurations, BALLOT_ZERO, Limits(), DEFAULT_TIMING)
        self.latencies: dict[ClientId, list[float]] = {client: [] for client in outstanding}
        """The latency of each submission, in completion order."""
        self.applied = dict.fromkeys(outstanding, 0)
        """The number of applied commands, by client."""
        self.slots = 0
        self._round_trip_s = round_trip_s
        self._submission_commands = submission_commands
        self._now = 0.0
        self._due: list[tuple[float, int, str, int]] = []
        self._order = count()
        self._free_at = 0.0
        self._decided = 0
        self._sent: dict[bytes, tuple[ClientId, int, float]] = {}
        self.order: dict[ClientId, list[int]] = {client: [] for client in outstanding}
        """Numbers of each client's submissions, in the order in which they were decided."""
        self.proposer.campaign(BALLOT_ZERO, 0, {}, self._instant)
        for voter in VOTERS[:2]:
            promise = Promise(self.proposer.ballot, 0, None, 0, 0, 0, ())
            self.proposer.handle_promise(voter, promise, 0, self._instant)
        assert self.proposer.start_leading(0)
        for client, commands in outstanding.items():
            self._submit(client, commands)

    @property
    def _instant(self) -> Instant:
        return Instant(self._now, int(self._now * 1e6))

    def _submit(self, client: ClientId, commands: int) -> None:
        while commands:
            some = min(commands, self._submission_commands)
            name = b"%d " % next(self._order)
            submission = name.ljust(some * COMMAND_BYTES, b".")
            self._sent[name] = (client, some, self._now)
            assert self.proposer.submit(client, submission)
            commands -= some

    def run(self, seconds: float) -> None:
        """Let time pass."""
        end = self._now + seconds
        self._propose()
        while self._due and self._due[0][0] <= end:
            self._now, _, what, slot = heappop(self._due)
            if what == "written":
                self.proposer.mark_durable(self.proposer.ballot, slot)
            else:
                self._decide(slot)
            self._propose()
        self._now = end

    def _propose(self) -> None:
        for accept in self.proposer.propose(self._decided, 0, self._instant):
            commands = len(accept.value.commands) // COMMAND_BYTES
            there = max(self._now + self._round_trip_s, self._free_at)
            self._free_at = there + commands * COST_S
            self.slots += 1
            self._later(self._now + WRITE_S, "written", accept.slot)
            self._later(self._free_at, "decided", accept.slot)

    def _later(self, at: float, what: str, slot: int) -> None:
        heappush(self._due, (at, next(self._order), what, slot))

    def _decide(self, slot: int) -> None:
        value = self.proposer.in_flight[slot].value
        assert self.proposer.handle_decided(slot, value)
        self._decided = slot
        for name in (each + b" " for each in value.commands.replace(b".", b"").split()):
            client, commands, sent_at = self._sent.pop(name)
            self.latencies[client].append(self._now - sent_at)
            self.order[client].append(int(name))
            self.applied[client] += commands
            self._submit(client, commands)


def median(values: list[float]) -> float:
    """Return the upper median."""
    return sorted(values)[len(values) // 2]
