"""A simulated administrator that runs tasks against the cluster, one at a time.

The administrator connects to a node, sends a request, follows redirects and retries if the response
is lost. Retries are idempotent because a change carries its configuration version. A removed
machine is wiped as soon as the removal is acknowledged, which the protocol guarantees to be safe.
The fault budget prevents changes that would leave no quorum.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Collection, Generator, Sequence
from dataclasses import replace

from jepsen_like.sim.admin.membership_plans import MembershipChangeFactory
from jepsen_like.sim.cluster import Cluster
from jepsen_like.sim.faults.fault_budget import FaultBudget
from jepsen_like.sim.net.client_link import ClientLink
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.rng import stream
from jepsen_like.sim.runs.plan import ADDED_NODES_MAX
from paxos.core.config import Configuration
from paxos.core.messages import (
    AdminAnswer,
    AdminMessage,
    ClientAnswer,
    Reconfigure,
    Redirect,
    SnapshotOffer,
    Status,
    TakeSnapshot,
    TransferLeader,
)

AdminRequest = MembershipChangeFactory | TransferLeader | TakeSnapshot
"""A request: a message, or a function that derives a change from the latest configuration."""

AdminTask = Generator[AdminRequest, bool]
"""A generator that yields requests. Each ``yield`` returns whether its request succeeded."""

QUEUED_TASKS_MAX = 6
"""Maximum number of queued tasks. Further tasks are dropped."""

REJECTIONS_MAX = 2
"""Number of refusals after which a request is abandoned."""

RESPONSE_TIMEOUT_FACTOR = 15.0
"""Response timeout, in election timeouts.

It must exceed the ten election timeouts after which a leader refuses an infeasible change.
"""

FAULTY_REDIRECT_PROBABILITY = 0.5
"""Probability of following a redirect even if it names a node whose faults were not healed."""

RECONNECT_DELAY_MAX_S = 0.05
"""Maximum delay before the next connection attempt."""


class Administrator:
    """An administrator with a queue of tasks.

    Args:
        cluster: The cluster to administer.
        make_fault_budget: Creates the fault budget, which determines which changes are safe.

    Attributes:
        steps: Number of completed requests.
        requested_configs: Every membership configuration requested so far.
    """

    def __init__(
        self, cluster: Cluster, make_fault_budget: Callable[[Administrator], FaultBudget]
    ) -> None:
        self.steps = 0
        self.requested_configs: list[Configuration] = []
        self.name = ""  # unauthenticated
        self.link: ClientLink | None = None
        self.corruptor = None
        self.corruption_rng = stream(cluster.world.seed, "administrator's corruption")
        self.fault_budget = make_fault_budget(self)
        self.coverage = cluster.invariants.coverage
        self.cluster = cluster
        self._world = cluster.world
        self._rng = stream(cluster.world.seed, "administrator")
        self._queue: deque[tuple[Callable[[], AdminTask], Callable[[], None]]] = deque()
        self._task: AdminTask | None = None
        self._on_done: Callable[[], None] = _no_op
        self._request: AdminRequest | None = None
        self._message: AdminMessage | None = None
        self._rejection_count = 0
        self._request_id = 0
        self._attempt = 0
        self._leader_hint = 0  # node ID from the last redirect
        self._added_node_count = 0
        self._is_stopping = False
        self._reachable_nodes: Collection[SimNode] | None = None

    @property
    def is_busy(self) -> bool:
        """Whether a task is in progress."""
        return self._task is not None

    def pending_configurations(self) -> list[Configuration]:
        """Return the requested configurations that may still take effect."""
        latest = self.cluster.invariants.timeline.latest.version
        return [each for each in self.requested_configs if each.version > latest]

    # --- tasks ---

    def enqueue(self, make_task: Callable[[], AdminTask], on_done: Callable[[], None]) -> bool:
        """Queue a task, and return whether it was accepted.

        ``on_done`` is called after each successful request of the task.
        """
        if self._is_stopping or len(self._queue) >= QUEUED_TASKS_MAX:
            return False
        self._queue.append((make_task, on_done))
        if self._task is None:
            self._start_next_task()
        return True

    def finish(self, reachable: Sequence[SimNode]) -> None:
        """Start no new requests. Complete the in-flight one using the ``reachable`` nodes.

        Unsent requests are dropped, because a new change might depend on nodes that are still
        faulty.
        """
        self._is_stopping = True
        self._reachable_nodes = reachable
        self._queue.clear()
        self._disconnect()  # a pending connection must not send a new request
        if self._message is None:
            self._task = None
        if self._task is not None:
            self._schedule_reconnect()

    def _start_next_task(self) -> None:
        self._task = None
        if self._queue:
            make_task, self._on_done = self._queue.popleft()
            self._task = make_task()
            self._advance(None)

    def _advance(self, done: bool | None) -> None:
        """Advance the task to its next request."""
        task = self._task
        if task is None:
            return
        try:
            self._request = next(task) if done is None else task.send(done)
        except StopIteration:
            self._world.after(0.0, self._start_next_task)
            self._task = None
            return
        if self._is_stopping:
            task.close()
            self._task = None
            return
        self._message = None
        self._rejection_count = 0
        self._schedule_reconnect()

    # --- machines ---

    def start_new_node(self, rng: random.Random, witness: bool = False) -> SimNode | None:
        """Start a node that is not yet a member, on a new data directory."""
        if self._added_node_count >= ADDED_NODES_MAX:
            return None
        self._added_node_count += 1
        node = self.cluster.join(rng.getrandbits(60), witness)
        node.start()
        return node

    def wipe(self, node: SimNode) -> None:
        """Wipe a removed machine immediately."""
        self.coverage.hit("machine was wiped right after its removal")
        if node.lost:
            self.coverage.hit("lost node was replaced")
        self._world.effects["machine wiped"] += 1
        self.cluster.retire(node)

    # --- requests ---

    def _schedule_reconnect(self) -> None:
        self._attempt += 1
        self._world.after(self._rng.random() * RECONNECT_DELAY_MAX_S, self._dial, self._attempt)

    def _dial(self, attempt: int) -> None:
        if attempt != self._attempt or self._task is None:
            return
        nodes = self.cluster.nodes if self._reachable_nodes is None else list(self._reachable_nodes)
        if not nodes:
            return  # no node was healed, so only the clients' timeouts are checked
        members = {m.node for m in self.cluster.invariants.timeline.latest.members}
        candidates = [n for n in nodes if n.voter.node in members and not n.retired] or list(nodes)
        # The leader may be a node that is still faulty, so it may never respond.
        allow_faulty_node = self._leader_hint and self._rng.random() < FAULTY_REDIRECT_PROBABILITY
        redirect_targets = [
            node
            for node in (self.cluster.nodes if allow_faulty_node else candidates)
            if node.voter.node == self._leader_hint and not node.retired
        ]
        node = self._rng.choice(redirect_targets or candidates)
        self._leader_hint = 0
        self.link = ClientLink(self._world, self._rng, self, node)
        self.link.dial(True)
        timeout_s = RESPONSE_TIMEOUT_FACTOR * self._world.plan.timing.election_timeout_s
        self._world.after(timeout_s, self._on_timeout, self._attempt)

    def _on_timeout(self, attempt: int) -> None:
        if attempt == self._attempt and self._task is not None:
            self._disconnect()
            self._schedule_reconnect()

    def _disconnect(self) -> None:
        link, self.link = self.link, None
        if link is not None:
            link.close()

    def connected(self, link: ClientLink) -> None:
        """Send the current request on a newly established connection."""
        request = self._request
        self._request_id += 1
        if self._message is None:
            self._message = self._build_message(request, link.node)
        message = self._message
        if message is None:
            self._disconnect()
            self._on_response(False)
            return
        message = replace(message, number=self._request_id)
        if self._world.tracing:
            self._world.trace(f"admin . -> {link.node.voter} {message}")
        link.transmit(message)

    def _build_message(self, request: AdminRequest | None, node: SimNode) -> AdminMessage | None:
        if isinstance(request, TransferLeader | TakeSnapshot):
            return request
        if request is None:
            return None
        configuration = request(node.configurations.latest)
        if configuration is None or not self.fault_budget.allows_configuration(configuration):
            return None
        self.requested_configs.append(configuration)
        return Reconfigure(self._request_id, configuration)

    def on_disconnect(self, link: ClientLink) -> None:
        """Retry after a connection broke or could not be established."""
        if self.link is link:
            self.link = None
            self._schedule_reconnect()

    def receive(self, link: ClientLink, message: ClientAnswer) -> None:
        """Handle a response."""
        if self.link is not link:
            return
        if self._world.tracing:
            self._world.trace(f"admin | {link.node.voter} -> {message}")
        if isinstance(message, Redirect):
            self._leader_hint = message.leader
            self._disconnect()
            self._schedule_reconnect()
        elif isinstance(message, SnapshotOffer):
            self._disconnect()
            self._on_response(True)
        elif isinstance(message, AdminAnswer) and message.number == self._request_id:
            self._disconnect()
            if message.status == Status.DONE:
                self._on_response(True)
            else:
                self._on_rejected()

    def _on_rejected(self) -> None:
        """Rebuild the change from the latest configuration and retry, or abandon it."""
        self._rejection_count += 1
        if (
            self._rejection_count < REJECTIONS_MAX
            and callable(self._request)
            and not self._is_stopping
        ):
            self._message = None
            self._schedule_reconnect()
        else:
            self._on_response(False)

    def _on_response(self, done: bool) -> None:
        self.steps += 1
        self._attempt += 1
        if done:
            self._on_done()
        self._advance(done)


def _no_op() -> None:
    """Do nothing; the default callback."""
