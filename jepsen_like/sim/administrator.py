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

from jepsen_like.sim.client_link import ClientLink
from jepsen_like.sim.cluster import Cluster
from jepsen_like.sim.fault_budget import FaultBudget
from jepsen_like.sim.membership_plans import Maker
from jepsen_like.sim.node import SimNode
from jepsen_like.sim.plan import JOINERS_MAX
from jepsen_like.sim.rng import stream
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

Ask = Maker | TransferLeader | TakeSnapshot
"""A request: a message, or a function that derives a change from the latest configuration."""

Task = Generator[Ask, bool, None]
"""A generator that yields requests. Each ``yield`` returns whether its request succeeded."""

TASKS_MAX = 6
"""Maximum number of queued tasks. Further tasks are dropped."""

REFUSALS_MAX = 2
"""Number of refusals after which a request is abandoned."""

PATIENCE_TIMEOUTS = 15.0
"""Response timeout, in election timeouts.

It must exceed the ten election timeouts after which a leader refuses an infeasible change.
"""

OUTSIDE_SHARE = 0.5
"""Probability of following a redirect even if it names a node whose faults were not healed."""

PAUSE_S = 0.05
"""Maximum delay before the next connection attempt."""


class Administrator:
    """An administrator with a queue of tasks.

    Args:
        cluster: The cluster to administer.
        fault_budget_of: Creates the fault budget, which determines which changes are safe.

    Attributes:
        steps: Number of completed requests.
        requested: Every membership configuration requested so far.
    """

    def __init__(
        self, cluster: Cluster, fault_budget_of: Callable[[Administrator], FaultBudget]
    ) -> None:
        self.steps = 0
        self.requested: list[Configuration] = []
        self.name = ""  # unauthenticated
        self.link: ClientLink | None = None
        self.garbler = None
        self.garbling = stream(cluster.world.seed, "administrator's corruption")
        self.fault_budget = fault_budget_of(self)
        self.marks = cluster.invariants.marks
        self.cluster = cluster
        self._world = cluster.world
        self._rng = stream(cluster.world.seed, "administrator")
        self._waiting: deque[tuple[Callable[[], Task], Callable[[], None]]] = deque()
        self._task: Task | None = None
        self._on_done: Callable[[], None] = _nothing
        self._ask: Ask | None = None
        self._message: AdminMessage | None = None
        self._refusals = 0
        self._number = 0
        self._attempt = 0
        self._hint = 0  # node ID from the last redirect
        self._joiners = 0
        self._ending = False
        self._reachable: Collection[SimNode] | None = None

    @property
    def busy(self) -> bool:
        """Whether a task is in progress."""
        return self._task is not None

    def at_stake(self) -> list[Configuration]:
        """Return the requested configurations that may still take effect."""
        latest = self.cluster.invariants.timeline.latest.version
        return [each for each in self.requested if each.version > latest]

    # --- tasks ---

    def take(self, begin: Callable[[], Task], on_done: Callable[[], None]) -> bool:
        """Queue a task, and return whether it was accepted.

        ``on_done`` is called after each successful request of the task.
        """
        if self._ending or len(self._waiting) >= TASKS_MAX:
            return False
        self._waiting.append((begin, on_done))
        if self._task is None:
            self._next_task()
        return True

    def finish(self, reachable: Sequence[SimNode]) -> None:
        """Start no new requests. Complete the in-flight one using the ``reachable`` nodes.

        Unsent requests are dropped, because a new change might depend on nodes that are still
        faulty.
        """
        self._ending = True
        self._reachable = reachable
        self._waiting.clear()
        self._hang_up()  # a pending connection must not send a new request
        if self._message is None:
            self._task = None
        if self._task is not None:
            self._dial_soon()

    def _next_task(self) -> None:
        self._task = None
        if self._waiting:
            begin, self._on_done = self._waiting.popleft()
            self._task = begin()
            self._go_on(None)

    def _go_on(self, done: bool | None) -> None:
        """Advance the task to its next request."""
        task = self._task
        if task is None:
            return
        try:
            self._ask = next(task) if done is None else task.send(done)
        except StopIteration:
            self._world.after(0.0, self._next_task)
            self._task = None
            return
        if self._ending:
            task.close()
            self._task = None
            return
        self._message = None
        self._refusals = 0
        self._dial_soon()

    # --- machines ---

    def new_machine(self, rng: random.Random, witness: bool = False) -> SimNode | None:
        """Start a node that is not yet a member, on a new data directory."""
        if self._joiners >= JOINERS_MAX:
            return None
        self._joiners += 1
        node = self.cluster.join(rng.getrandbits(60), witness)
        node.start()
        return node

    def wipe(self, node: SimNode) -> None:
        """Wipe a removed machine immediately."""
        self.marks.hit("machine was wiped right after its removal")
        if node.lost:
            self.marks.hit("lost node was replaced")
        self._world.effects["machine wiped"] += 1
        self.cluster.retire(node)

    # --- requests ---

    def _dial_soon(self) -> None:
        self._attempt += 1
        self._world.after(self._rng.random() * PAUSE_S, self._dial, self._attempt)

    def _dial(self, attempt: int) -> None:
        if attempt != self._attempt or self._task is None:
            return
        nodes = self.cluster.nodes if self._reachable is None else list(self._reachable)
        members = {m.node for m in self.cluster.invariants.timeline.latest.members}
        known = [n for n in nodes if n.voter.node in members and not n.retired] or list(nodes)
        # The leader may be a node that is still faulty, so it may never respond.
        outside = self._hint and self._rng.random() < OUTSIDE_SHARE
        hinted = [
            node
            for node in (self.cluster.nodes if outside else known)
            if node.voter.node == self._hint and not node.retired
        ]
        node = self._rng.choice(hinted or known)
        self._hint = 0
        self.link = ClientLink(self._world, self._rng, self, node)
        self.link.dial(True)
        patience = PATIENCE_TIMEOUTS * self._world.plan.timing.election_timeout_s
        self._world.after(patience, self._give_up, self._attempt)

    def _give_up(self, attempt: int) -> None:
        if attempt == self._attempt and self._task is not None:
            self._hang_up()
            self._dial_soon()

    def _hang_up(self) -> None:
        link, self.link = self.link, None
        if link is not None:
            link.close()

    def connected(self, link: ClientLink) -> None:
        """Send the current request on a newly established connection."""
        ask = self._ask
        self._number += 1
        if self._message is None:
            self._message = self._compose(ask, link.node)
        message = self._message
        if message is None:
            self._hang_up()
            self._answered(False)
            return
        message = replace(message, number=self._number)
        if self._world.tracing:
            self._world.say(f"admin . -> {link.node.voter} {message}")
        link.transmit(message)

    def _compose(self, ask: Ask | None, node: SimNode) -> AdminMessage | None:
        if isinstance(ask, TransferLeader | TakeSnapshot):
            return ask
        if ask is None:
            return None
        configuration = ask(node.configurations.latest)
        if configuration is None or not self.fault_budget.bears(configuration):
            return None
        self.requested.append(configuration)
        return Reconfigure(self._number, configuration)

    def disconnected(self, link: ClientLink) -> None:
        """Retry after a connection broke or could not be established."""
        if self.link is link:
            self.link = None
            self._dial_soon()

    def receive(self, link: ClientLink, message: ClientAnswer) -> None:
        """Handle a response."""
        if self.link is not link:
            return
        if self._world.tracing:
            self._world.say(f"admin | {link.node.voter} -> {message}")
        if isinstance(message, Redirect):
            self._hint = message.leader
            self._hang_up()
            self._dial_soon()
        elif isinstance(message, SnapshotOffer):
            self._hang_up()
            self._answered(True)
        elif isinstance(message, AdminAnswer) and message.number == self._number:
            self._hang_up()
            if message.status == Status.DONE:
                self._answered(True)
            else:
                self._refused()

    def _refused(self) -> None:
        """Rebuild the change from the latest configuration and retry, or abandon it."""
        self._refusals += 1
        if self._refusals < REFUSALS_MAX and callable(self._ask) and not self._ending:
            self._message = None
            self._dial_soon()
        else:
            self._answered(False)

    def _answered(self, done: bool) -> None:
        self.steps += 1
        self._attempt += 1
        if done:
            self._on_done()
        self._go_on(done)


def _nothing() -> None:
    """Do nothing; the default callback."""
