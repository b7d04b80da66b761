"""Disk corruption under load: random bytes written into one node's data directory.

The node is killed and restarted so that it reads the corrupt data. It must start, repair the
affected slots from its peers and vote again without operator help. It may refuse to start only if
its identity or a Paxos promise may have been lost. The test then runs exactly the replacement
command that the node's error message gives.

A corruption counts as an effect only if a scrub (a verification of the data directory) finds it
before the restart, because compaction may have deleted the corrupt file. Only one node is corrupt
at a time: the next corruption fault waits until this node is repaired or replaced.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import trio

from jepsen_like.live.bit_rot import Aim, Hit, find_place, hit
from jepsen_like.live.cluster import ClusterFailed
from jepsen_like.live.fault import End, OfOneNode, Spell, Stage, Target
from jepsen_like.live.member_faults import new_directory, new_url, operator, start_new
from paxos.core.ids import NodeId
from paxos.errors import NoReplicaReachable
from paxos.exception_groups import plain_errors
from paxos.operations.join_directory import take_up
from paxos.storage.base import DataDamaged
from paxos.storage.scrub import scrub
from paxos.testing.processes import ReplicaProcessFailed

POLL_S = 0.05
AGAIN_S = 0.2
FINISH_TIMEOUT_S = 60.0
"""Time limit for repairing or replacing a node after all other faults have ended."""

_COMMAND = re.compile(r"(paxos member replace \d+ --url) URL NEW_DIR(?:ECTORY)?\b")


def named_command(said: str) -> str | None:
    """Return the replacement command in a node's error output, or None if there is none."""
    found = _COMMAND.findall(said)
    return f"{found[-1]} URL NEW_DIR" if found else None


@dataclass(frozen=True, slots=True)
class Damage(OfOneNode):
    """Overwrites one byte range in a node's data directory for each of ``aims``."""

    aims: tuple[Aim, ...] = ("decided",)
    target: Target = "any"
    kind: ClassVar[str] = "damage"

    async def strike(self, stage: Stage, spell: Spell, node: NodeId) -> End:
        """Corrupt the data, and return a function that completes the recovery."""
        spell.target += f": {', '.join(dict.fromkeys(self.aims))}"
        spell.needs_health = True
        rotten = _CorruptedNode(stage, spell, node)
        spell.during, spell.end = rotten.recover, rotten.finish
        await stage.strike_under_load(spell)
        await rotten.rot(self.aims)
        return rotten.finish


@dataclass(slots=True)
class _CorruptedNode:
    """A corrupted node, tracked until it is repaired or replaced."""

    stage: Stage
    spell: Spell
    node: NodeId
    hits: list[Hit] = field(default_factory=list)
    may_stop: bool = field(default=False, init=False)
    command: str | None = field(default=None, init=False)
    successor: tuple[str, Path] | None = field(default=None, init=False)
    well: bool = field(default=False, init=False)
    trouble: str = field(default="", init=False)

    # --- corruption -------------------------------------------------------------------------------

    async def rot(self, aims: Sequence[Aim]) -> None:
        """Corrupt the data, kill the process and scrub the directory."""
        cluster = self.stage.cluster
        status = (await cluster.statuses()).get(self.node)
        through = status["decided_through"] if status else 0
        if "end" in aims:
            # Kill the node first, or it would append further batches.
            await cluster.processes.kill(self.node)
        await trio.to_thread.run_sync(self._hit, aims, through)
        if "end" not in aims:
            await cluster.processes.kill(self.node)
        await trio.to_thread.run_sync(self._look)

    def _hit(self, aims: Sequence[Aim], decided_through: int) -> None:
        directory, rng = self.stage.cluster.data_directory(self.node), self.stage.rng
        for aim in aims:
            try:
                place = find_place(directory, aim, decided_through, rng)
                if place is not None:
                    self.hits.append(hit(place, rng))
            except FileNotFoundError:
                continue  # the node has just removed it

    def _look(self) -> None:
        """Count the corruption that a scrub finds, and decide if the node may refuse to start."""
        spell = self.spell
        standing = [each for each in self.hits if each.stands()]
        met = standing
        try:
            damage = scrub(self.stage.cluster.data_directory(self.node)).damage
        except DataDamaged:
            self.may_stop = True
        else:
            self.may_stop = damage is not None and damage.hides_promise
            found = " ".join(() if damage is None else damage.findings)
            met = [each for each in standing if each.place.file.name in found]
        spell.effects = spell.counts["damages"] = len(met)
        spell.counts["inside decided records"] = sum(each.place.decided for each in met)
        if len(met) < len(self.hits):
            spell.counts["never met"] = len(self.hits) - len(met)

    # --- repair -----------------------------------------------------------------------------------

    async def recover(self) -> None:
        """Restart the node and wait for its repair, or replace it as its error message directs.

        Raises:
            ClusterFailed: The node refused to start without cause, or gave no replacement command.
        """
        while not self.well:
            if self.command is not None:
                await self._replace(self.command)
            elif self.node in self.stage.cluster.processes.running:
                await self._wait_mended()
            elif self.stage.is_killed(self.node):
                await trio.sleep(AGAIN_S)
            else:
                await self._start()

    async def finish(self) -> None:
        """Complete the recovery within ``FINISH_TIMEOUT_S``.

        Raises:
            ClusterFailed: ``recover`` failed or timed out.
        """
        with trio.move_on_after(FINISH_TIMEOUT_S):
            await self.recover()
        if not self.well:
            raise ClusterFailed(f"{self.spell.target}: did not recover: {self.trouble}")

    async def _start(self) -> None:
        try:
            with trio.CancelScope(shield=True):
                await self.stage.cluster.processes.start(self.node)
        except ReplicaProcessFailed as failure:
            if self.stage.is_killed(self.node):
                return
            self.command = named_command(str(failure))
            if self.command is None:
                raise ClusterFailed(f"the corrupted {failure}") from failure
            if not self.may_stop:
                raise ClusterFailed(
                    f"identity and promises were intact, but {failure}"
                ) from failure

    async def _wait_mended(self) -> None:
        while True:
            told = await self.stage.cluster.statuses()
            status = told.get(self.node)
            goal = max((each["decided_through"] for each in told.values() if each), default=0)
            self.trouble = ailment(status)
            if status is not None and not self.trouble:
                break
            await trio.sleep(POLL_S)
        # A repaired node must also catch up with the slots decided so far.
        while (status := (await self.stage.cluster.statuses()).get(self.node)) is None or status[
            "applied_through"
        ] < goal:
            self.trouble = f"the node has not applied slot {goal}: {ailment(status)}"
            await trio.sleep(POLL_S)
        self.spell.counts["mended"] += self.spell.effects
        self.well = True

    # --- replacing --------------------------------------------------------------------------------

    async def _replace(self, command: str) -> None:
        """Run the node's replacement command, and start the new node when prompted."""
        cluster = self.stage.cluster
        if self.successor is None:
            url = new_url(cluster)
            self.successor = (url, new_directory(cluster, url))
        url, directory = self.successor
        words = shlex.split(command.replace(" URL ", f" {url} "))
        words = [sys.executable, "-m", "paxos.cli", *words[1:-1], str(directory)]
        newest = max(node for node in cluster.nodes if node != self.node)
        with plain_errors():
            done = await self._run(words, cluster.file_of(newest), directory)
        if done or await self._is_gone():
            with trio.CancelScope(shield=True):
                await cluster.wipe(self.node)
            self.spell.counts["replaced"] += 1
            self.spell.counts["lost with a node"] += self.spell.effects
            self.well = True
        else:
            await trio.sleep(AGAIN_S)

    async def _run(self, words: list[str], config: Path, directory: Path) -> bool:
        """Run a command with one member's cluster file, and return whether it succeeded."""
        env = {**os.environ, "PAXOS_CONFIG": str(config)}
        said = bytearray()
        run = partial(
            trio.run_process,
            words,
            stdin=b"",
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            check=False,
            env=env,
        )
        async with trio.open_nursery() as nursery:
            process: trio.Process = await nursery.start(run)
            assert process.stdout is not None
            async for more in process.stdout:
                said += more
                if b"paxos serve " in said:
                    new = take_up(self.stage.cluster.file, directory)
                    if new is not None:
                        await start_new(self.stage, new)
        self.trouble = said.decode(errors="replace").strip()
        return process.returncode == 0

    async def _is_gone(self) -> bool:
        """Return whether the node was removed, even if the command reported a failure."""
        try:
            latest = await operator(self.stage.cluster).survey()
        except NoReplicaReachable:
            return False
        return latest.governing.configuration.member(self.node) is None


def ailment(status: dict[str, Any] | None) -> str:
    """Describe why a node is not a healthy voter, or return "" if it is one."""
    if status is None:
        return "the node does not respond"
    if status["damage"] or status["unknown"]:
        return f"unknown slots {status['unknown']}, {'; '.join(status['damage'])}"
    if status["part"] != "voter" or not status["leader"]:
        return f"member role {status['part']}, leader {status['leader']}"
    return ""
