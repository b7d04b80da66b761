"""The leader's choice of state machine versions and schemas, from what the members support.

Each node reports what its code supports when it connects, and when the leader asks. A report is
forgotten when the connection closes, because the node may return with other code. Witnesses run no
state machines and are not asked.

- The version rises to the highest that every member has reported, so one member that is down
  delays it. A new cluster has no data to lose, and uses the reports that it has at its first batch.
- The schema is what the members have in common. It widens only when every member has reported. It
  narrows when a member returns with older code, which makes a rollback possible.

Safety does not depend on this module. A node that cannot run an activation stops; see
``paxos.core.versions``.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from paxos.core.agreement import Agreement
from paxos.core.config import FEATURE_VERSIONS, Part
from paxos.core.effects import Effect, Send
from paxos.core.elector import Elector
from paxos.core.executor import Executor
from paxos.core.ids import Instant, Slot, Voter
from paxos.core.messages import Activate, Support, Supports
from paxos.core.state_machine import Described
from paxos.core.versions import for_batch

RECHECK_S = 2.0
"""How often the leader asks again those members whose code differs from its own."""

REHEARSAL_RETRY_S = 60.0
"""How long the leader waits before it retries a migration that failed on a copy of the state."""


@dataclass(slots=True)
class _Report:
    machines: Mapping[str, Support]
    slot: Slot
    """This node's decided prefix when the report arrived."""
    is_proven: bool = False
    """Whether the peer has since applied that prefix.

    A node whose code stops during catch-up must not disable commands for the whole cluster.
    """


class MachineStatus(NamedTuple):
    """The versions of one state machine on one node.

    Attributes:
        version: The version in force, or None if nothing was applied yet.
        oldest: The oldest version that this node's code supports.
        newest: The newest version that this node's code supports.
        activated_at: The slot of the last activation, or 0 if there was none.
        disabled: The commands and fields that this node's code knows, but some member's does not.
        migration_error: Why the migration failed on a copy of the state, or empty.
    """

    version: int | None
    oldest: int
    newest: int
    activated_at: Slot
    disabled: Sequence[str]
    migration_error: str


class Activation:
    """Exchanges reports with the peers, and writes activation entries while this node leads.

    Args:
        me: This node.
        agreement: Provides the members, and proposes the entries.
        elector: Tracks which peers are reachable.
        executor: Holds the versions in force.

    Attributes:
        is_needed: Whether this node runs a typed or versioned state machine. If not, it only
            answers the leader's requests.
    """

    def __init__(
        self, me: Voter, agreement: Agreement, elector: Elector, executor: Executor
    ) -> None:
        self._me = me
        self._agreement = agreement
        self._elector = elector
        self._executor = executor
        self._versions = executor.versions
        self._own = tuple(self._versions.supported.values())
        self.is_needed = bool(self._own)
        self._reports: dict[Voter, _Report] = {}
        self._recheck_at = -math.inf
        # The inputs and result of the last schema comparison, by state machine.
        self._compared: dict[str, tuple[object, bytes | None]] = {}
        self._rehearsed: dict[str, int] = {}  # the version whose migration last succeeded
        self._failed: dict[str, tuple[float, str]] = {}  # when a rehearsal failed, and why

    @property
    def _is_enabled(self) -> bool:
        next_slot = self._agreement.learner.decided_through + 1
        return self._agreement.configurations.at(next_slot).feature >= FEATURE_VERSIONS

    def status(self) -> dict[str, MachineStatus]:
        """Return the versions of each typed or versioned state machine."""
        found = {}
        for name, oldest, newest, _ in self._own:
            active, described = self._versions.active.get(name), self._versions.described(name)
            found[name] = MachineStatus(
                self._versions.of(name) if self._executor.has_started else None,
                oldest,
                newest,
                0 if active is None else active.slot,
                () if described is None else described.disabled(),
                self._failed[name][1] if name in self._failed else "",
            )
        return found

    # --- reports ---

    def connected(self, peer: Voter, feature: int, out: list[Effect]) -> None:
        """Report to a new peer, so that it knows this node's code before it can lead."""
        self._reports.pop(peer, None)
        if self.is_needed and self._is_enabled and feature >= FEATURE_VERSIONS:
            out.append(Send(peer.node, Supports(False, self._own)))

    def disconnected(self, peer: Voter) -> None:
        """Forget a peer's report."""
        self._reports.pop(peer, None)

    def on_supports(self, peer: Voter, m: Supports, out: list[Effect]) -> None:
        """Record a peer's report, and answer if it asks for this node's."""
        machines = {support.machine: support for support in m.machines}
        if peer not in self._reports or self._reports[peer].machines != machines:
            self._reports[peer] = _Report(machines, self._agreement.learner.decided_through)
        if m.wants_answer:
            out.append(Send(peer.node, Supports(False, self._own)))

    def on_progress(self, peer: Voter, decided_through: Slot) -> None:
        """Record how far a peer has applied the log, according to its heartbeat response."""
        report = self._reports.get(peer)
        if report is not None and decided_through >= report.slot:
            report.is_proven = True

    def ask(self, now: Instant, out: list[Effect]) -> None:
        """Request the missing reports of reachable members, and recheck those that differ.

        A delayed report of a member's previous process would otherwise block a version forever.
        """
        if not self._is_enabled:
            return
        rechecks = now.monotonic >= self._recheck_at
        if rechecks:
            self._recheck_at = now.monotonic + RECHECK_S
        reached = self._elector.reached(now)
        for voter in self._peers():
            report = self._reports.get(voter)
            differs = report is not None and report.machines != self._versions.supported
            if voter in reached and (report is None or (rechecks and differs)):
                out.append(Send(voter.node, Supports(True, self._own)))

    def _peers(self) -> list[Voter]:
        members = self._agreement.configurations.latest.members
        return [m.voter for m in members if m.part is not Part.WITNESS and m.voter != self._me]

    # --- activation entries ---

    def plan(self, is_settled: bool, now: Instant) -> None:
        """Set the entries that the leader's next batches start with.

        Args:
            is_settled: Whether no membership change is in progress.
            now: The node's clocks.
        """
        is_new = not self._executor.has_started
        peers = self._peers()
        known = [self._reports[voter] for voter in peers if voter in self._reports]
        reports = [report.machines for report in known if is_new or report.is_proven]
        is_complete = len(reports) == len(peers)
        entries: list[Activate] = []
        if self._is_enabled and (is_new or is_settled):
            for own in self._own:
                plain = Support(own.machine, 1, 1, b"")
                supports = [own, *(report.get(own.machine, plain) for report in reports)]
                entries += self._entries(supports, is_new, is_complete, now)
        # A new cluster waits for its first request, because more members may report until then.
        is_urgent = is_complete or not is_new
        self._agreement.proposer.set_preamble(b"".join(map(for_batch, entries)), is_urgent)

    def _entries(
        self, supports: list[Support], is_new: bool, is_complete: bool, now: Instant
    ) -> Iterator[Activate]:
        """Yield the entry that a state machine needs, if any. ``supports[0]`` is this node's."""
        name = supports[0].machine
        active, described = self._versions.active.get(name), self._versions.described(name)
        before = self._versions.of(name)
        schema_before = b"" if active is None else active.entry.schema
        version = min(each.newest for each in supports) if is_new or is_complete else before
        if version < max(before, *(each.oldest for each in supports)):
            return  # a member cannot run it, and stops by itself
        schema: bytes | None = b""
        if described is not None:
            if active is None and not (is_new or is_complete):
                return  # the missing members may know fewer commands
            if not is_new and version > before and not self._rehearse(name, version, now):
                version = before
            bound = b"" if is_new or version > before else schema_before
            schemas = tuple(each.schema for each in supports)
            schema = self._common(name, described, (version, schemas, bound, is_complete))
        if schema is not None and (version, schema) != (before, schema_before):
            yield Activate(name, 0 if is_new else self._versions.next_epoch(name), version, schema)

    def _common(
        self, name: str, described: Described, inputs: tuple[int, tuple[bytes, ...], bytes, bool]
    ) -> bytes | None:
        """Return the common schema. It is cached, because this runs with every heartbeat."""
        if name not in self._compared or self._compared[name][0] != inputs:
            self._compared[name] = (inputs, described.common_schema(*inputs))
        return self._compared[name][1]

    def _rehearse(self, name: str, version: int, now: Instant) -> bool:
        """Whether the migration succeeds on a copy of the state. A failure would stop every node.

        A success is remembered. A slow migration can cost this node its leadership, and would
        otherwise do so again at each attempt.
        """
        if self._rehearsed.get(name) == version:
            return True
        if name in self._failed and now.monotonic < self._failed[name][0] + REHEARSAL_RETRY_S:
            return False
        error = self._executor.rehearse(name, version)
        if error is not None:
            self._failed[name] = (now.monotonic, repr(error))
            return False
        self._failed.pop(name, None)
        self._rehearsed[name] = version
        return True
