"""The collection of a node's status, metrics and log events from its components."""

from __future__ import annotations

import copy
from dataclasses import asdict, dataclass
from typing import Any

from paxos.core.config import Governing, Part
from paxos.core.ids import Instant
from paxos.core.replica import Replica
from paxos.logging.setup import NodeLog
from paxos.runtime.disk.log_writer import LogWriter
from paxos.runtime.disk.purge import Purger
from paxos.runtime.disk.snapshots.tasks import SnapshotTasks
from paxos.runtime.extensions import Extensions
from paxos.runtime.membership import MembershipTracker
from paxos.runtime.network.connections import ConnectionManager
from paxos.runtime.network.request_stats import RequestStats
from paxos.runtime.removal import RemovalWatcher
from paxos.runtime.reporting.machine_stats import MachineStats
from paxos.runtime.reporting.metrics import NodeMetrics
from paxos.runtime.reporting.replica_logger import ReplicaLogger
from paxos.runtime.reporting.speed import SpeedSampler
from paxos.runtime.reporting.status import RuntimeStatus, status_fields
from paxos.runtime.setup import NodeSetup
from paxos.runtime.user_code.monitor import UserCodeMonitor


@dataclass(kw_only=True, eq=False, repr=False)
class Reporter:
    """Reports on the components of one node. Create it after the log is replayed.

    Attributes:
        corruption: Corruption that was found at startup and is not yet repaired.
    """

    setup: NodeSetup
    initial_role: Part
    replica: Replica
    connections: ConnectionManager
    request_stats: RequestStats
    writer: LogWriter
    snapshots: SnapshotTasks
    purger: Purger
    membership: MembershipTracker
    removal_watcher: RemovalWatcher
    user_code: UserCodeMonitor
    extensions: Extensions
    log: NodeLog
    corruption: tuple[str, ...]

    def __post_init__(self) -> None:
        self.events = ReplicaLogger(self.replica, self.log, self.request_stats.totals)
        self.speed = SpeedSampler(self.replica)
        self._machine_stats = MachineStats(self.replica, self.setup.machines_for(self.initial_role))

    def record_start(self) -> None:
        """Give the flight recorder the voters and the timing with which the node starts."""
        if self.setup.recorder is not None:
            members = self.setup.configurations.latest.members
            voters = [member.node for member in members if member.part is not Part.LEARNER]
            timing = asdict(self.setup.timing)
            self.setup.recorder.record(
                "began", node=self.setup.identity.node, voters=voters, timing=timing
            )

    def log_ready(self, url: str) -> None:
        """Log what recovery has found, and that the node is listening."""
        for finding in self.corruption:
            self.log.error("damaged", code="data_corrupt", what=finding)
        self.log.info(
            "ready",
            code="ready",
            url=url,
            applied_through=self.replica.executor.applied_through,
            sync=self.setup.storage.sync_method,
        )

    def check_repaired(self) -> None:
        """Clear the corruption findings once no slot is unknown or missing."""
        replica = self.replica
        lost = replica.executor.applied_through < replica.acceptor.compacted_through
        if not (replica.acceptor.unknown or lost):
            self.log.info(
                "damage mended",
                code="corruption_repaired",
                applied_through=replica.executor.applied_through,
            )
            self.corruption = ()

    def status(self, now: Instant, url: str) -> dict[str, Any]:
        """See ``Node.status``."""
        replica = self.replica.status(now)
        digest = self._machine_stats.digest(now.monotonic)
        return status_fields(replica, digest, self._runtime_status(now, url))

    def metrics(self, now: Instant, url: str) -> NodeMetrics:
        """See ``Node.metrics``."""
        return NodeMetrics(self.replica.status(now), self._runtime_status(now, url))

    def _runtime_status(self, now: Instant, url: str) -> RuntimeStatus:
        connections = self.connections.status()
        configurations = self.setup.configurations
        extensions = self.extensions
        source = self.replica.snapshots.fetcher.source
        return RuntimeStatus(
            cluster=self.setup.identity.cluster,
            url=url,
            connections=connections.clients,
            peers=tuple(peer.node for peer in connections.peers if peer.connected),
            disk_bytes=self.setup.storage.disk_bytes,
            syncs=self.writer.syncs,
            sync_s=self.writer.total_sync_time_s,
            sync_in_flight_s=self.writer.sync_in_flight_s,
            dropped={
                "bad frames": connections.bad_frames,
                "peer outbox full": sum(peer.sends_dropped for peer in connections.peers),
            },
            incarnation=self.setup.identity.incarnation,
            initial_role=self.initial_role,
            latest_configuration=Governing(
                configurations.latest_first, self.membership.advertised_configuration()
            ),
            snapshot=self.replica.snapshots.latest,
            unknown_slots=self.replica.acceptor.unknown,
            corruption=self.corruption,
            save_progress=self.snapshots.save_progress,
            fetch_progress=self.snapshots.fetch_progress,
            snapshot_source=0 if source is None else source.node,
            snapshot_error=self.snapshots.last_error,
            served_bytes=self.snapshots.served_bytes,
            peer_errors={peer.node: peer.error for peer in connections.peers if peer.error},
            removal=self.removal_watcher.removal,
            quotas=self._machine_stats.quotas(),
            requests=copy.deepcopy(self.request_stats.totals),
            writes=self.request_stats.history(now.monotonic),
            is_edge=extensions.forwarder is not None,
            edge=extensions.edge_status(),
            formation=extensions.supervisor.status() if extensions.supervisor else None,
            timer_errors=self.events.timer_errors,
            enqueued=self._machine_stats.enqueued_tasks(now.wall),
            without_worker=self._machine_stats.tasks_without_worker(now.wall),
            idempotency_keys=self._machine_stats.idempotency_keys(),
            feeds=self._machine_stats.feeds(now.wall),
            dictionaries=self._machine_stats.dictionaries(),
            inline_calls=list(self.user_code.stalls.inline_calls.values()),
            speed=self.speed.status(now.monotonic),
            stalls=self.user_code.stalls.status(now.monotonic),
            archive=extensions.archiver.status(now.monotonic) if extensions.archiver else None,
            purge=self.purger.status(),
            policy=extensions.policy.status() if extensions.policy else None,
            code=self.user_code.fingerprint,
            edge_connections=self.connections.edges.status(now.monotonic),
        )
