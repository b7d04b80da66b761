"""The read barrier (ReadIndex in Raft), which makes reads linearizable without a log write.

A read may be served when both conditions hold (invariant 11):

- *In a heartbeat round that began after the read arrived*, a phase-2 quorum of each configuration
  that was live *when the round began* has confirmed that it has promised nothing above the leader's
  ballot. A read never joins a round in progress.
- This node has applied everything that could have completed before the read: all slots that phase 1
  reported, and all slots that any node may have learned at this ballot when the round began.

One round serves all reads that were waiting when it began, and several rounds may be in flight. The
barrier uses no clock. It only returns the reads that may be served, and the slot that they require.

**Membership changes.** A round fixes its slot when it begins, so only the voters of that time can
rule out a later write. Suppose that three voters grow to five, and two old voters elect another
leader, which acknowledges a write. The two new voters and the old leader know of no higher ballot,
and are a quorum of five, but must not confirm a round that began under three. Former voters may
never respond, so the open rounds begin again when the live configurations have changed.

**Full disks.** A follower may have learned a slot that is still in flight at the leader, so a round
normally requires that slot. If too many disks are full, it may never be decided. A voter with a
full disk therefore reports whether it lacks the leader's first undecided slot. A round skips that
slot, and all later ones, if the voters that lack it intersect every phase-2 quorum:

- Only a response to the round's heartbeat or a later one counts. A vote is never withdrawn, so its
  sender also lacked the slot when the reads arrived. It may vote later, but that write then
  completes after the reads began, and they need not reflect it.
- So the slot was not chosen at this ballot when the reads arrived. The two conditions above exclude
  higher and lower ballots. No node had applied it, nor any later slot, as there are no gaps.

A voter that is silent, or whose entry is corrupt or not yet durable, never counts as lacking the
slot. A slot that a quorum has accepted is thus never skipped.

See Ongaro's dissertation, section 6.4.

A read waits only for the slots whose vote the leader has shared, not for all slots in flight. So it
waits no longer in a cluster whose followers do not count votes.

A round contacts only the fastest quorum. If one of those voters falls silent, the next heartbeat to
all confirms the read. The promise in a follower's request counts only for that request, because
other reads may have arrived after it was sent.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple

from paxos.core.config import Configuration
from paxos.core.ids import ClientId, NodeId, Slot, Voter
from paxos.core.messages import Read

ROUNDS_MAX = 64
"""The maximum number of rounds in flight. Further reads share the next round."""

PendingRead = tuple[ClientId, Read]


class RemoteBarrierRequest(NamedTuple):
    """A barrier request from a replica that serves its reads itself."""

    node: NodeId
    number: int


@dataclass(slots=True)
class _Round:
    """A round in flight. It began with heartbeat ``number``, when ``live`` were live."""

    number: int
    required_slot: Slot
    live: tuple[Configuration, ...]
    reads: list[PendingRead]
    requests: dict[NodeId, RemoteBarrierRequest]
    confirmed_voters: set[Voter] = field(default_factory=set)


class StuckSlot(NamedTuple):
    """The first undecided slot, which full disks may keep from being decided, and its voters."""

    slot: Slot
    configuration: Configuration


class ReadBarrier:
    """The reads that are waiting for a quorum to confirm this node's leadership.

    Attributes:
        allows_overlap: Whether a round may begin while others are in flight. On a fast network, it
            is cheaper to let the reads wait and share the next round.
    """

    def __init__(self) -> None:
        self.allows_overlap = False
        self._rounds: deque[_Round] = deque()  # oldest first
        self._queued_reads: list[PendingRead] = []  # arrived after the last round began
        # Barrier requests from replicas. One per node and round is enough, because the response to
        # a later request also serves the earlier ones.
        self._queued_requests: dict[NodeId, RemoteBarrierRequest] = {}
        # The slot that each full voter lacked, with the number of the heartbeat that it answered.
        self._missing_slots: dict[Voter, tuple[int, Slot]] = {}

    def __len__(self) -> int:
        in_flight = sum(len(each.reads) + len(each.requests) for each in self._rounds)
        return in_flight + len(self._queued_reads) + len(self._queued_requests)

    @property
    def is_round_active(self) -> bool:
        """Whether a round is in flight."""
        return bool(self._rounds)

    @property
    def needs_round(self) -> bool:
        """Whether reads are waiting and another round may begin."""
        return bool(self._queued_reads or self._queued_requests) and len(self._rounds) < (
            ROUNDS_MAX if self.allows_overlap else 1
        )

    def add(self, reader: PendingRead) -> None:
        """Queue a read for the next round."""
        self._queued_reads.append(reader)

    def add_remote_request(self, request: RemoteBarrierRequest) -> None:
        """Queue a replica's barrier request for the next round."""
        self._queued_requests[request.node] = request

    def begin(self, number: int, required_slot: Slot, live: tuple[Configuration, ...]) -> None:
        """Begin a round. ``number`` must identify a heartbeat that has not been sent yet."""
        self._rounds.append(
            _Round(number, required_slot, live, self._queued_reads, self._queued_requests)
        )
        self._queued_reads, self._queued_requests = [], {}

    def requeue_outdated(self, live: tuple[Configuration, ...]) -> None:
        """Queue the reads again whose round began when other configurations were live."""
        reads: list[PendingRead] = []
        requests: dict[NodeId, RemoteBarrierRequest] = {}
        while self._rounds and self._rounds[0].live != live:
            outdated = self._rounds.popleft()
            reads += outdated.reads
            requests |= outdated.requests
        self._queued_reads = reads + self._queued_reads
        self._queued_requests = requests | self._queued_requests

    def on_missing_slot(self, voter: Voter, number: int, slot: Slot) -> None:
        """Record that a voter had not voted for ``slot`` when it answered heartbeat ``number``."""
        self._missing_slots[voter] = max(self._missing_slots.get(voter, (0, 0)), (number, slot))

    def confirm(
        self, voter: Voter, number: int, stuck: StuckSlot | None = None
    ) -> tuple[Slot, list[PendingRead | RemoteBarrierRequest]]:
        """Count a voter that responded to heartbeat ``number`` and has promised no higher ballot.

        Args:
            voter: The sender of the response.
            number: The number of the heartbeat.
            stuck: If given, a round that requires that slot lasts until it can skip it.

        Returns:
            The slot that must be applied first, and the reads and barrier requests that are now
                confirmed. The list is empty until there is a quorum.
        """
        rounds, required_slot = self._rounds, 0
        for each in rounds:
            # rule: confirm_after_arrival
            if each.number <= number:
                each.confirmed_voters.add(voter)
        confirmed_reads: list[PendingRead | RemoteBarrierRequest] = []
        while rounds:
            oldest = rounds[0]
            # rule: quorum_of_the_round, all_confirmed
            if not all(c.quorums.is_phase2(oldest.confirmed_voters) for c in oldest.live):
                break
            if stuck is not None and oldest.required_slot >= stuck.slot:
                if self._may_be_chosen(stuck, oldest.number):
                    break
                oldest.required_slot = stuck.slot - 1
            rounds.popleft()
            required_slot = oldest.required_slot
            confirmed_reads += [*oldest.reads, *oldest.requests.values()]
        return required_slot, confirmed_reads

    def _may_be_chosen(self, stuck: StuckSlot, number: int) -> bool:
        """Whether a quorum may have accepted the slot before heartbeat ``number`` was sent."""
        slot, configuration = stuck
        # rule: report_after_arrival, skipped_slot_not_chosen
        lacking = {
            voter
            for voter, (answered, missing) in self._missing_slots.items()
            if answered >= number and missing == slot
        }
        return configuration.quorums.is_phase2(configuration.quorums.voters - lacking)

    def waiting_clients(self) -> list[ClientId]:
        """Return the clients whose reads wait for a round."""
        return [client for each in self._rounds for client, _ in each.reads] + [
            client for client, _ in self._queued_reads
        ]

    def forget(self, client: ClientId) -> None:
        """Drop the reads of a disconnected client."""
        self._queued_reads = [reader for reader in self._queued_reads if reader[0] != client]
        for each in self._rounds:
            each.reads = [reader for reader in each.reads if reader[0] != client]

    def abandon(self) -> list[PendingRead]:
        """Drop all rounds, for example after losing leadership, and return the waiting reads.

        Barrier requests are dropped. Their senders retry with the next leader.
        """
        pending_reads = [read for each in self._rounds for read in each.reads] + self._queued_reads
        self._rounds.clear()
        self._missing_slots.clear()
        self._queued_reads, self._queued_requests = [], {}
        return pending_reads
