"""Rehearsals: trial runs of a migration on a copy of the state, which precede a version switch.

A ``Rehearse`` entry makes every member migrate a copy at the same slot, hash the result, and report
the digest to the leader. The entry changes no replicated state. A switch takes two rehearsals:

1. The *full* rehearsal hashes the whole result, a few chunks at a time, while commands continue.
   Equal digests show that the members have the same migration, and can store its result.
2. Those commands may have added data on which the migration fails. The leader therefore pauses new
   commands for the *final* rehearsal, which hashes only the start of the result, and writes the
   activation in the very next slot.

The log thus contains only migrations that have succeeded on every member, with exactly the state
and stamp that they get. A failure leaves no trace that corrected code could replay differently.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from paxos.core.ids import Instant, Slot, Voter
from paxos.core.messages import Rehearse, Rehearsed
from paxos.core.serving.executor import Executor
from paxos.core.serving.hooks import raise_if_fatal, rehearse
from paxos.core.serving.versions import ResultHash
from paxos.core.state_machine import CHECKED_BYTES, Stamp

STEP_BYTES = 16 * 1024
"""How much of a full rehearsal's result is encoded and hashed at a time. This blocks the node."""

STEP_INTERVAL_S = 0.005
"""The time between two such steps."""

PENDING = b""
"""Stands for the digest of a rehearsal that is in progress."""

FAILED = b"\0"
"""Stands for the digest of a rehearsal that raised an exception."""


@dataclass(slots=True)
class _Rehearsal:
    """This node's latest rehearsal of one state machine."""

    entry: Rehearse
    slot: Slot
    chunks: Iterator[bytes]
    result: ResultHash
    started_at: float
    digest: bytes = PENDING
    error: str = ""
    pause_until: float = math.inf


class Rehearsals:
    """One node's rehearsals, and the results that its peers have reported.

    Args:
        me: This node.
        executor: Holds the state machines.
        timeout_s: The election timeout.

    Attributes:
        deadline: When ``advance`` is due, in monotonic seconds.
    """

    def __init__(self, me: Voter, executor: Executor, timeout_s: float) -> None:
        self.deadline = math.inf
        self._me = me
        self._executor = executor
        self._versions = executor.versions
        self._timeout_s = timeout_s
        self._local: dict[str, _Rehearsal] = {}
        self._reports: dict[Voter, dict[str, Rehearsed]] = {}
        self._now = 0.0  # as of the last ``advance``
        self._pauses = 0  # the final rehearsals since the last switch

    # --- on every member ---

    def begin(self, entry: Rehearse) -> None:
        """Migrate a copy of the current state, as the next slot would, if this code can."""
        name, executor = entry.machine, self._executor
        support, previous = self._versions.supported.get(name), self._local.get(name)
        if support is None or not self._versions.version_of(name) < entry.version <= support.newest:
            return
        if entry.agreed and (previous is None or entry.agreed != _full_digest(previous)):
            return  # this process has not passed the full rehearsal, so the leader starts over
        at = Stamp(executor.applied_through + 1, 0, *executor.moment)
        at.feature, at.version = executor.acl.feature, self._versions.version_of(name)
        result = ResultHash(CHECKED_BYTES if entry.agreed else None)
        chunks = rehearse(name, self._versions.machines[name], entry.version, at)
        self._local[name] = _Rehearsal(entry, executor.applied_through, chunks, result, self._now)
        self.deadline = self._now
        self._pauses += bool(entry.agreed)

    def advance(self, now: Instant) -> bool:
        """Hash more of each result, and return whether there is a new outcome to report."""
        self._now = now.monotonic
        for name, own in list(self._local.items()):
            if own.entry.version <= self._versions.version_of(name):
                del self._local[name]
                self._pauses = 0
        if now.monotonic < self.deadline:
            return False
        for own in self._local.values():
            if own.digest == PENDING:
                self._hash(own, now)
        is_busy = any(own.digest == PENDING for own in self._local.values())
        self.deadline = now.monotonic + STEP_INTERVAL_S if is_busy else math.inf
        return not is_busy

    def _hash(self, own: _Rehearsal, now: Instant) -> None:
        entry = own.entry
        try:
            if not own.result.read(own.chunks, CHECKED_BYTES if entry.agreed else STEP_BYTES):
                return
        except Exception as error:  # noqa: BLE001 - logged, and shown in the status
            raise_if_fatal(error)
            own.digest, own.error, own.chunks = FAILED, repr(error), iter(())
            self._executor.on_error(entry.machine, own.slot, error)
            return
        own.digest, own.chunks = own.result.digest(), iter(())
        if entry.agreed:
            self._versions.rehearsed[entry.machine] = (own.slot + 1, own.digest)
            # The peers learn of the entry only after this node has run it, and may be slower.
            timeout_s = self._timeout_s + 2 * (now.monotonic - own.started_at)
            own.pause_until = now.monotonic + self._pauses * timeout_s

    def reports(self) -> Iterator[Rehearsed]:
        """Yield this node's report for each state machine that has a version waiting."""
        for name, support in self._versions.supported.items():
            if support.newest > self._versions.version_of(name):
                yield self._report(name)

    def _report(self, name: str) -> Rehearsed:
        own, through = self._local.get(name), self._executor.applied_through
        if own is None:
            return Rehearsed(name, 0, 0, through, PENDING)
        return Rehearsed(name, own.entry.version, own.slot, through, own.digest)

    def passed_version(self, name: str) -> int:
        """Return the version whose latest rehearsal succeeded on this node, or 0."""
        own = self._local.get(name)
        return 0 if own is None or own.digest in (PENDING, FAILED) else own.entry.version

    def error(self, name: str, peers: Sequence[Voter]) -> str:
        """Return why the latest rehearsal prevents the switch, as far as this node knows."""
        own = self._local.get(name)
        if own is None or own.error:
            return "" if own is None else own.error
        nodes: dict[bytes, list[str]] = {}
        for voter, report in sorted(self._all_reports(name, peers).items()):
            if report.slot == own.slot and report.digest not in (PENDING, FAILED):
                nodes.setdefault(report.digest, []).append(str(voter.node))
        if len(nodes) < 2:
            return ""
        groups = " and ".join(f"node {', '.join(ids)}" for ids in nodes.values())
        return f"the result differs between {groups}: the code differs, or is not deterministic"

    # --- on the leader ---

    def on_report(self, peer: Voter, report: Rehearsed) -> None:
        """Record a peer's report."""
        if report.machine in self._versions.supported:
            self._reports.setdefault(peer, {})[report.machine] = report

    def forget(self, peer: Voter) -> None:
        """Forget the reports of a peer, which may return with other code."""
        self._reports.pop(peer, None)

    def _all_reports(self, name: str, peers: Iterable[Voter]) -> dict[Voter, Rehearsed]:
        reports = {v: self._reports[v][name] for v in peers if name in self._reports.get(v, ())}
        return reports | {self._me: self._report(name)}

    def is_pausing(self, name: str, peers: Sequence[Voter], now: Instant) -> bool:
        """Whether the last slot is a final rehearsal, and the next is reserved for the switch.

        This holds for a new leader too, because a slow migration causes a failover.
        """
        own = self._local.get(name)
        if own is None or not self._is_final_and_current(own) or now.monotonic >= own.pause_until:
            return False
        return not _has_conflict(
            [r for r in self._all_reports(name, peers).values() if r.slot == own.slot]
        )

    def _is_final_and_current(self, own: _Rehearsal) -> bool:
        return bool(own.entry.agreed) and own.slot == self._executor.applied_through

    def next_step(
        self, name: str, version: int, peers: Sequence[Voter], since: Slot, is_held: bool
    ) -> Rehearse | bytes | None:
        """Return the next rehearsal, or the digest for the activation, or None to wait.

        A failed rehearsal is not repeated until the nodes on which it failed have restarted.

        Args:
            name: The state machine.
            version: The version that every member supports.
            peers: The other members that keep the state.
            since: Rehearsals before this slot are repeated, whatever their outcome.
            is_held: Whether to stop after the full rehearsal.
        """
        reports = list(self._all_reports(name, peers).values())
        if len(reports) <= len(peers):
            return None
        slot = max(report.slot for report in reports)
        if any(report.through < slot for report in reports):
            return None
        valid = [report for report in reports if report.version == version and report.slot >= since]
        if any(report.digest == FAILED for report in valid):
            return None
        if sum(report.slot == slot for report in valid) < len(reports):
            return Rehearse(name, version, b"")  # a member has restarted, or installed a snapshot
        if is_held or _has_conflict(reports) or any(report.digest == PENDING for report in reports):
            return None
        own = self._local[name]
        if self._is_final_and_current(own):
            return own.digest
        return Rehearse(name, version, _full_digest(own))

    def passes_locally(self, name: str, version: int, since: Slot) -> bool:
        """Whether a full rehearsal has succeeded on this node. Begin one if there was none.

        This is all that a leader can check below feature level 8.
        """
        own = self._local.get(name)
        if own is None or own.entry.version != version or own.slot < since:
            self.begin(Rehearse(name, version, b""))
        return self.passed_version(name) == version


def _full_digest(own: _Rehearsal) -> bytes:
    """Return the digest of the full rehearsal that ``own`` is, or follows."""
    return own.entry.agreed or own.digest


def _has_conflict(reports: Iterable[Rehearsed]) -> bool:
    digests = {report.digest for report in reports} - {PENDING}
    return FAILED in digests or len(digests) > 1
