"""Membership changes under load: adding, removing and replacing nodes, including dead ones.

A removed node's process and data are destroyed as soon as the change is acknowledged. Each change
is retried until the cluster reports it as settled. A change that does not settle after all other
faults have ended fails the run.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import ClassVar, Literal

import trio

from jepsen_like.live.cluster import ClusterFailed, LiveCluster
from jepsen_like.live.fault import Spell, Stage, Target, named
from paxos.client.admin.requests import AdminRefused
from paxos.core.config import Configuration, Member
from paxos.core.ids import NodeId
from paxos.errors import NoReplicaReachable, OutcomeUnknown
from paxos.exception_groups import plain_errors
from paxos.operations import live as operated
from paxos.operations.changes import Changes, Joining, NotInTime
from paxos.operations.join_directory import NewNode
from paxos.operations.membership_plans import PlanRefused
from paxos.testing.processes import ReplicaProcessFailed, free_base_port

Step = Literal["add", "remove", "replace", "replace-wiped"]

SPREAD = 2
"""The maximum number of nodes by which the cluster may exceed its size at bootstrap.

The cluster never shrinks below its size at bootstrap.
"""

REQUEST_TIMEOUT_S = 10.0
"""Timeout of one change request, which limits the wait for a leader that has crashed."""

PATIENCE_S = 20.0
"""Time for a new node to start and catch up before the whole change is retried."""

AGAIN_S = 0.1
FINISH_TIMEOUT_S = 60.0
"""Time limit for completing a started change after all other faults have ended."""

NOT_NOW = (AdminRefused, NoReplicaReachable, NotInTime, OutcomeUnknown, PlanRefused)


@dataclass(frozen=True, slots=True)
class Churn:
    """One membership change, targeting a random node or the leader."""

    step: Step = "replace"
    target: Target = "any"
    kind: ClassVar[str] = "churn"

    async def begin(self, stage: Stage) -> Spell | None:
        """Start the change."""
        cluster = stage.cluster
        step = fitting(self.step, len(cluster.nodes), len(cluster.file.nodes))
        if step == "add":
            spell: Spell | None = Spell(self.kind, "", ())
        else:
            spell = await stage.hold(self.kind, self.target)
        if spell is None:
            return None
        old = next(iter(spell.parties), None)
        url = new_url(cluster)
        await stage.strike_under_load(spell)
        if step == "replace-wiped" and old is not None:
            # Half of the replacements reuse the lost machine's address.
            url = stage.rng.choice((url, cluster.urls[old]))
            await cluster.wipe(old)
        change = _Change(stage, spell, step, old, Joining(url, new_directory(cluster, url)))
        spell.target = f"{step} {named(spell.parties)}".rstrip()
        spell.needs_health = True
        spell.during, spell.end = change.carry_out, change.finish
        return spell


def fitting(step: Step, nodes: int, founded: int) -> Step:
    """Return ``step``, or its opposite if the cluster size would leave the allowed range."""
    if step == "add" and nodes >= founded + SPREAD:
        return "remove"
    if step == "remove" and nodes <= founded:
        return "add"
    return step


def new_url(cluster: LiveCluster) -> str:
    """Return a free listen URL that no other node uses, including stopped nodes."""
    scheme = cluster.file.nodes[0].url.partition(":")[0]
    while (url := f"{scheme}://127.0.0.1:{free_base_port(1)}") in cluster.urls.values():
        pass
    return url


def new_directory(cluster: LiveCluster, url: str) -> Path:
    """Return the directory for a new node that will listen on ``url``."""
    return cluster.file.path.parent / f"joined-{url.rpartition(':')[2]}"


def operator(cluster: LiveCluster) -> operated.LiveCluster:
    """Return an administrative handle for the cluster, with the URLs of all nodes."""
    urls: Sequence[str] = tuple(cluster.urls.values())
    return operated.LiveCluster(urls, cluster.file.cluster, REQUEST_TIMEOUT_S)


async def start_new(stage: Stage, new: NewNode) -> None:
    """Start a newly joined node, unless it was already started."""
    cluster, node = stage.cluster, new.entry.id
    if node in cluster.nodes:
        return
    cluster.adopt(new)
    stage.held[node] += 1  # a kill during startup would look like a startup failure
    try:
        with trio.CancelScope(shield=True):
            await cluster.processes.start(node)
    except ReplicaProcessFailed:
        if not stage.is_killed(node):
            raise
    finally:
        stage.held[node] -= 1


@dataclass(slots=True)
class _Change:
    """A membership change and its retry state."""

    stage: Stage
    spell: Spell
    step: Step
    old: NodeId | None
    joining: Joining
    trouble: str = field(default="no response", init=False)

    async def carry_out(self) -> None:
        """Retry the change until it completes."""
        while not self.spell.effects:
            try:
                with plain_errors():
                    await self._try()
            except NOT_NOW as error:
                self.trouble = str(error)
                await trio.sleep(AGAIN_S)

    async def finish(self) -> None:
        """Complete the change within ``FINISH_TIMEOUT_S``.

        Raises:
            ClusterFailed: The timeout expired.
        """
        with trio.move_on_after(FINISH_TIMEOUT_S):
            await self.carry_out()
        if not self.spell.effects:
            raise ClusterFailed(f"{self.spell.target} did not complete: {self.trouble}")

    async def _try(self) -> None:
        cluster = self.stage.cluster
        running = operator(cluster)
        latest = (await running.survey()).governing.configuration
        async with trio.open_nursery() as nursery:
            changes = Changes(running, _Starter(self.stage, nursery), PATIENCE_S)
            if self.old is None:
                await changes.add(cluster.file, [self.joining])
            elif latest.member(self.old) is None:
                await changes.settle()  # an earlier attempt was already decided
            elif self.step == "remove":
                await changes.remove([self.old])
            else:
                await changes.replace(cluster.file, {self.old: self.joining})
            with trio.CancelScope(shield=True):
                await self._note_done()

    async def _note_done(self) -> None:
        cluster, spell = self.stage.cluster, self.spell
        if self.old in cluster.nodes:
            assert self.old is not None
            await cluster.wipe(self.old)
        spell.effects = 1
        spell.counts[self.step] += 1
        if spell.on_leader:
            spell.counts["of the leader"] += 1


@dataclass(slots=True)
class _Starter:
    """A ``Watcher`` that starts joining nodes, as an operator would when prompted."""

    stage: Stage
    nursery: trio.Nursery

    def joined(self, node: NewNode) -> None:
        """See ``Watcher``."""
        self.nursery.start_soon(partial(start_new, self.stage, node))

    def waiting(self, member: Member, reason: str) -> None:
        """See ``Watcher``."""

    def catching_up(self, member: Member, done: int, total: int) -> None:
        """See ``Watcher``."""

    def changed(self, configuration: Configuration, text: str) -> None:
        """See ``Watcher``."""
