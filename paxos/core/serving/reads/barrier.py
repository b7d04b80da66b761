"""The read barrier (ReadIndex in Raft), which makes reads linearizable without a log write.

A read may be served when both conditions hold (invariant 11):

- *In a heartbeat round that began after the read arrived*, a phase-2 quorum has confirmed that it
  has promised nothing above the leader's ballot. A read never joins a round in progress.
- This node has applied everything that could have completed before the read: all slots that phase 1
  reported, and all slots that were decided here when the round began.

One round serves all reads that were waiting when it began. The barrier uses no clock. It only
returns the reads that may be served, and the slot that they require.

See Ongaro's dissertation, section 6.4.
"""

from __future__ import annotations

from typing import NamedTuple

from paxos.core.config import Configuration
from paxos.core.ids import ClientId, NodeId, Slot, Voter
from paxos.core.messages import Read

PendingRead = tuple[ClientId, Read]


class RemoteBarrierRequest(NamedTuple):
    """A barrier request from a replica that serves its reads itself."""

    node: NodeId
    number: int


class ReadBarrier:
    """The reads that are waiting for a quorum to confirm this node's leadership."""

    def __init__(self) -> None:
        self._queued_reads: list[PendingRead] = []  # arrived after the current round began
        self._round_heartbeat_number: int | None = (
            None  # the number of the heartbeat that began the round
        )
        self._round_reads: list[PendingRead] = []  # served by the current round
        # Barrier requests from replicas, for the next round and the current round. One per node is
        # enough, because the response to a later request also serves the earlier ones.
        self._queued_requests: dict[NodeId, RemoteBarrierRequest] = {}
        self._round_requests: dict[NodeId, RemoteBarrierRequest] = {}
        self._required_slot: Slot = 0  # the slot that the current round's reads must reflect
        self._confirmed_voters: set[Voter] = set()

    def __len__(self) -> int:
        reads = len(self._queued_reads) + len(self._round_reads)
        return reads + len(self._queued_requests) + len(self._round_requests)

    @property
    def is_round_active(self) -> bool:
        """Whether a round is in progress."""
        return self._round_heartbeat_number is not None

    @property
    def needs_round(self) -> bool:
        """Whether reads are waiting and no round is in progress."""
        return self._round_heartbeat_number is None and bool(
            self._queued_reads or self._queued_requests
        )

    def add(self, reader: PendingRead) -> None:
        """Queue a read for the next round."""
        self._queued_reads.append(reader)

    def add_remote_request(self, request: RemoteBarrierRequest) -> None:
        """Queue a replica's barrier request for the next round."""
        self._queued_requests[request.node] = request

    def begin(self, number: int, required_slot: Slot) -> None:
        """Begin a round. ``number`` must identify a heartbeat that has not been sent yet."""
        self._round_heartbeat_number, self._required_slot = number, required_slot
        self._round_reads, self._queued_reads = self._queued_reads, []
        self._round_requests, self._queued_requests = self._queued_requests, {}
        self._confirmed_voters = set()

    def confirm(
        self, voter: Voter, number: int, live: tuple[Configuration, ...]
    ) -> tuple[Slot, list[PendingRead | RemoteBarrierRequest]]:
        """Count a voter that responded to heartbeat ``number`` and has promised no higher ballot.

        Returns:
            The slot that must be applied first, and the reads and barrier requests that are now
                confirmed. The list is empty until there is a quorum.
        """
        if self._round_heartbeat_number is None or number < self._round_heartbeat_number:
            return 0, []
        self._confirmed_voters.add(voter)
        if not all(c.quorums.is_phase2(self._confirmed_voters) for c in live):
            return 0, []
        confirmed_reads: list[PendingRead | RemoteBarrierRequest] = [
            *self._round_reads,
            *self._round_requests.values(),
        ]
        self._round_reads, self._round_requests, self._round_heartbeat_number = [], {}, None
        return self._required_slot, confirmed_reads

    def forget(self, client: ClientId) -> None:
        """Drop the reads of a disconnected client."""
        self._queued_reads = [reader for reader in self._queued_reads if reader[0] != client]
        self._round_reads = [reader for reader in self._round_reads if reader[0] != client]

    def abandon(self) -> list[PendingRead]:
        """Reset after losing leadership, and return all waiting reads.

        Barrier requests are dropped. Their senders retry with the next leader.
        """
        pending_reads = self._round_reads + self._queued_reads
        self._queued_requests, self._round_requests = {}, {}
        self._queued_reads, self._round_reads, self._round_heartbeat_number = [], [], None
        return pending_reads
