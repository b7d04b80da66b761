"""The parameters for creating a simulated node, and instrumented state machine wrappers."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from jepsen_like.sim.invariants import InvariantMonitor, ObservedNodeState, error_result
from jepsen_like.sim.nodes.code_host import SimCodeHost
from paxos.core.config import Configuration, Configurations
from paxos.core.consensus.records import Recovered
from paxos.core.errors import MachineIncompatible
from paxos.core.ids import Instant, Voter
from paxos.core.limits import Limits, Timing
from paxos.core.machine_hooks import MachineHooks, find_hook
from paxos.core.replica import Replica, Role
from paxos.core.serving.confirmation.coordinator import ConfirmationSetup
from paxos.core.serving.executor import Unpack
from paxos.core.serving.hooks import rehearse
from paxos.core.state_machine import (
    Batched,
    Guarded,
    Ownership,
    RequiredPermission,
    Stamp,
    StateMachine,
    Timed,
    Watchable,
    as_batch_machine,
)
from statemachines.typed.machine import Machine


class ReplicaFactory(Protocol):
    """Creates the replica under test: the production ``Replica`` or a variant.

    A factory that does not accept ``confirmation`` is called without it.
    """

    def __call__(
        self,
        me: Voter,
        configurations: Configurations,
        recovered: Recovered,
        machines: Mapping[str, StateMachine],
        rng: random.Random,
        unpack: Unpack,
        now: Instant,
        *,
        limits: Limits,
        timing: Timing,
        roles: frozenset[Role] = ...,
        confirmation: ConfirmationSetup = ...,
    ) -> Replica:
        """Return a replica initialized from the recovered state."""


@dataclass(frozen=True, slots=True)
class NodeSetup:
    """The parameters shared by all nodes of a cluster.

    Attributes:
        initial: The bootstrap configuration, active from slot 1.
        alpha: Maximum number of slots in flight.
        factory: Creates a node's replica at each start.
        machines: The initial value of each node's ``SimNode.machines``.
        unpack: Decodes a batch.
    """

    initial: Configuration
    alpha: int
    factory: ReplicaFactory
    machines: Callable[[], Mapping[str, StateMachine]]
    unpack: Unpack

    def configurations(self) -> Configurations:
        """Return a new configuration history that contains only the bootstrap configuration."""
        return Configurations(self.initial, self.alpha)


VERSIONING_ATTRIBUTES = (
    *("machine_version", "oldest_version", "migrate"),
    *("describe", "common_schema", "adopt", "disabled", "_paxos_take_effect"),
)
"""The members of versioned and typed machines. A wrapper has those that its machine has."""


class ObservedMachine:
    """A state machine wrapper that reports applied commands to the checkers.

    Attributes:
        host: If set, the code takes simulated time on it.
        make_empty: If set, creates an instance for ``copy_for_queries``.
    """

    def __init__(
        self,
        name: str,
        machine: StateMachine,
        facts: ObservedNodeState,
        invariants: InvariantMonitor,
    ) -> None:
        self.host: SimCodeHost | None = None
        self.make_empty: Callable[[], StateMachine] | None = None
        self._name = name
        self._machine = machine
        self._watch_machine = machine if isinstance(machine, Watchable) else None
        self.has_calendar_timers = getattr(machine, "has_calendar_timers", False)
        self._timer_machine = machine if isinstance(machine, Timed) else None
        self._acl_machine = machine if isinstance(machine, Guarded) else None
        self._node_state = facts
        self._checker = invariants.machines
        self._invariants = invariants
        for member in VERSIONING_ATTRIBUTES:
            if hasattr(machine, member):
                setattr(self, member, getattr(machine, member))

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply a command and report its result."""
        try:
            result = self._machine.apply(command, at)
        except MachineIncompatible:
            raise  # the node stops instead of applying the command
        except Exception as error:
            self._on_applied(at, command, error_result(error, at), True)
            raise
        self._on_applied(at, command, result, False)
        return result

    def _on_applied(self, at: Stamp, command: bytes, result: bytes, failed: bool) -> None:
        self._checker.on_apply(self._node_state, self._name, at, command, result, failed)
        if self.host is not None:
            self.host.spend(self.host.costs.command(self._name, command, at.slot))

    def rehearse(self, version: int, at: Stamp) -> Iterator[bytes]:
        """Migrate a copy, which the checkers must not see."""
        if self.host is not None:
            self.host.spend(self.host.costs.migration())
        return rehearse(self._name, self._machine, version, at)

    @property
    def copy_for_queries(self) -> Callable[[], Callable[[], StateMachine]] | None:
        """See ``paxos.CopiesForQueries``. The checkers do not see the copy."""
        return None if self.make_empty is None else partial(self._capture, self.make_empty)

    @property
    def _copy_for_rehearsal(self) -> Callable[[], Callable[[], StateMachine]] | None:
        return self.copy_for_queries  # these copies are complete, and share nothing

    def _capture(self, make_empty: Callable[[], StateMachine]) -> Callable[[], StateMachine]:
        machine: StateMachine
        if isinstance(self._machine, Machine):
            machine = self._machine._fork()  # a new instance would lack the version in force
        else:
            machine = make_empty()
            machine.restore(self._machine.snapshot())

        def build() -> StateMachine:
            copy = ObservedMachine(self._name, machine, self._node_state, self._invariants)
            copy.host = self.host
            self._invariants.coverage.hit("background job ran on a copy")
            return copy

        return build

    def query(self, query: bytes) -> bytes:
        """Delegate to the wrapped state machine."""
        if self.host is not None:
            self.host.spend(self.host.costs.query(query))
        return self._machine.query(query)

    def watch(self, query: bytes) -> bytes | None:
        """Delegate to the wrapped state machine."""
        if self.host is not None:
            self.host.spend(self.host.costs.query(query))
        return None if self._watch_machine is None else self._watch_machine.watch(query)

    def due(self) -> int | None:
        """Delegate to the wrapped state machine."""
        return None if self._timer_machine is None else self._timer_machine.due()

    def pass_time(self, at: Stamp) -> None:
        """Fire the timers and report that they fired."""
        if self._timer_machine is not None:
            self._timer_machine.pass_time(at)
            self._checker.on_timers(self._name, at)

    def command_needs(self, command: bytes) -> Iterable[RequiredPermission | Ownership]:
        """Delegate to the wrapped state machine."""
        return () if self._acl_machine is None else self._acl_machine.command_needs(command)

    def query_needs(self, query: bytes) -> Iterable[RequiredPermission]:
        """Delegate to the wrapped state machine."""
        return () if self._acl_machine is None else self._acl_machine.query_needs(query)

    def snapshot(self) -> Iterable[bytes]:
        """Delegate to the wrapped state machine."""
        return self._machine.snapshot()

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Restore a snapshot, and tell the checkers to skip the commands that it covers."""
        self._machine.restore(chunks)
        self._checker.on_restore(self._node_state)


class ObservedBatchedMachine(ObservedMachine):
    """The ``ObservedMachine`` wrapper for a state machine that applies commands in batches."""

    def __init__(
        self, name: str, machine: Batched, facts: ObservedNodeState, invariants: InvariantMonitor
    ) -> None:
        super().__init__(name, machine, facts, invariants)
        self._batch_machine = machine

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply a command and report its result."""
        return super().apply(command, at)

    def apply_all(self, commands: Sequence[bytes], at: Stamp) -> Sequence[bytes | Exception]:
        """Apply a batch of commands and report each result."""
        results = self._batch_machine.apply_all(commands, at)
        for position, (command, data) in enumerate(
            zip(commands, results, strict=True), at.position
        ):
            failed = isinstance(data, Exception)
            result = error_result(data, at) if isinstance(data, Exception) else data
            self._on_applied(at.moved_to(position), command, result, failed)
        return results

    def _can_join_submissions(self) -> bool:
        can_join = find_hook(self._batch_machine, MachineHooks._can_join_submissions)
        return can_join is not None and can_join()


def observe_machine(
    name: str, machine: StateMachine, facts: ObservedNodeState, invariants: InvariantMonitor
) -> ObservedMachine:
    """Wrap a state machine so that it reports applied commands to the checkers."""
    batch_machine = as_batch_machine(machine)
    if batch_machine is None:
        return ObservedMachine(name, machine, facts, invariants)
    return ObservedBatchedMachine(name, batch_machine, facts, invariants)
