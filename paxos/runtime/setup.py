"""The components and settings from which ``paxos.service`` builds a node."""

from __future__ import annotations

import random
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from paxos.core.config import Configurations, Part
from paxos.core.ids import NodeId
from paxos.core.limits import Limits, Timing
from paxos.core.state_machine import StateMachine
from paxos.logging.flight_recorder import FlightRecorder
from paxos.runtime.network.connections import Member
from paxos.runtime.options import NodeOptions
from paxos.storage.base import Identity, Storage
from paxos.transport import Transport

if TYPE_CHECKING:
    from paxos.replay.recorder import RecordingConfig


def read_wall_clock_us() -> int:
    """Return the wall-clock time in microseconds since the Unix epoch."""
    return time.time_ns() // 1000


@dataclass(frozen=True, slots=True)
class NodeSetup:
    """The components and settings from which a node is built.

    Attributes:
        identity: The node's identity, which must match the storage's.
        members: All nodes in the cluster file by ID, including this one. The replicated membership
            configuration takes precedence once it is known.
        configurations: Contains the bootstrap configuration. Later ones are added from the log.
        machines: The state machines by name, in their initial state. The log is applied to them.
        storage: The node's storage, not yet loaded. It is closed when the node stops.
        transport_for: Returns the transport for a URL.
        rng: Source of randomness for timeouts, jitter and the process's boot ID.
        limits: The size limits of the core.
        timing: The timeouts and intervals of the core.
        options: The local settings of the runtime.
        part: The node's member role until a known configuration assigns one.
        wall_clock_us: Returns the time in microseconds since the Unix epoch, which the leader uses
            to timestamp proposals. It may jump: deadlines use only trio's clock.
        recorder: An optional flight recorder for the node's log events.
        recording: Where to record results for the replay check, if at all.
        on_loaded: Called once the log is loaded, before any state machine is changed.
        directory: Where to record the vote on results, if the node has a data directory.
        fingerprint: That of ``machines``, from before any trial replay. By default it is computed.
        node_status: Requests another node's status. The node uses it to learn of its own removal.
    """

    identity: Identity
    members: Mapping[NodeId, Member]
    configurations: Configurations
    machines: Mapping[str, StateMachine]
    storage: Storage
    transport_for: Callable[[str], Transport]
    rng: random.Random
    limits: Limits = field(default_factory=Limits)
    timing: Timing = field(default_factory=Timing)
    options: NodeOptions = field(default_factory=NodeOptions)
    part: Part = Part.VOTER
    wall_clock_us: Callable[[], int] = read_wall_clock_us
    recorder: FlightRecorder | None = None
    recording: RecordingConfig | None = None
    on_loaded: Callable[[], None] = lambda: None
    directory: Path | None = None
    fingerprint: str | None = None
    node_status: Callable[..., Awaitable[dict[str, Any]]] = field(kw_only=True)

    def machines_for(self, part: Part) -> Mapping[str, StateMachine]:
        """Return the state machines that a node runs in a member role. A witness runs none."""
        return {} if part is Part.WITNESS else self.machines
