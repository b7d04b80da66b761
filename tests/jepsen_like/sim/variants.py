"""Buggy replicas for the simulator's tests. The mutants are in tests/mutants."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from paxos.core.consensus.acceptor import Acceptor
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.proposer import Proposer
from paxos.core.effects import Effect, Persist
from paxos.core.ids import Instant, Slot, Voter
from paxos.core.messages import Accept, Prepare, Report, SnapshotChunk
from paxos.core.replica import Replica
from paxos.core.serving.snapshots.fetcher import SnapshotFetcher


class _LaxAcceptor(Acceptor):
    def handle_accept(
        self, accept: Accept, decided_through: Slot, leader: Ballot, learners=()
    ) -> list[Effect] | None:
        promised = self._promised
        self._promised = min(promised, accept.ballot)
        effects = super().handle_accept(accept, decided_through, leader, learners)
        self._promised = max(promised, self._promised)
        return effects


class AcceptsBelowPromise(Replica):
    """Accepts a ballot below its promise: I2."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.acceptor.__class__ = _LaxAcceptor


def send_before_sync(effects: list[Effect]) -> list[Effect]:
    """Send messages without waiting for their durable write."""
    hasty: list[Effect] = []
    for effect in effects:
        if isinstance(effect, Persist):
            hasty += [Persist(effect.records, ()), *effect.then]
        else:
            hasty.append(effect)
    return hasty


class _HastyPromiser(Acceptor):
    def handle_prepare(
        self, prepare: Prepare, decided_through: Slot, leader: Ballot, clock: int
    ) -> list[Effect]:
        return send_before_sync(super().handle_prepare(prepare, decided_through, leader, clock))


class PromisesBeforeSync(Replica):
    """Sends a promise before it is durable: I7."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.acceptor.__class__ = _HastyPromiser


class _TwiceHasty(Acceptor):
    def handle_accept(
        self, accept: Accept, decided_through: Slot, leader: Ballot, learners=()
    ) -> list[Effect] | None:
        effects = super().handle_accept(accept, decided_through, leader, learners)
        return send_before_sync(effects) if effects and accept.slot > 20 else effects

    def handle_prepare(
        self, prepare: Prepare, decided_through: Slot, leader: Ballot, clock: int
    ) -> list[Effect]:
        effects = super().handle_prepare(prepare, decided_through, leader, clock)
        return send_before_sync(effects) if prepare.ballot.round > 1 else effects


class HastyInTwoWays(Replica):
    """Two I7 bugs: it sends votes too early in late slots, and promises in later rounds."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.acceptor.__class__ = _TwiceHasty


class _CarelessFetcher(SnapshotFetcher):
    def handle_chunk(
        self, sender: Voter, chunk: SnapshotChunk, others: Iterable[Voter], now: Instant
    ) -> list[Effect]:
        if self.name is not None and chunk.data:
            chunk = SnapshotChunk(self.name, self._offset, chunk.data)
        return super().handle_chunk(sender, chunk, others, now)


class MixesSnapshots(Replica):
    """Treats a chunk of any snapshot as the next chunk of the current fetch: I6."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.snapshots._fetcher.__class__ = _CarelessFetcher


class _DeafProposer(Proposer):
    def _merge_report(self, report: Report) -> None:
        if report.ballot is None:
            super()._merge_report(report)


class IgnoresReports(Replica):
    """Proposes its own value where an accepted one was reported: I4."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.proposer.__class__ = _DeafProposer


def no_replica() -> None:
    """Accept no constructor arguments, so that the harness itself fails."""
