"""A consumer whose database outlasts its process, and the checks of what it has stored."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

import trio

import paxos
from jepsen_like.node_sim.context import RunContext
from jepsen_like.node_sim.feed.cluster import Cluster
from jepsen_like.node_sim.feed.shop import FIELDS, MACHINE_NAME
from jepsen_like.outcome import Violation
from jepsen_like.world.process import Process
from paxos import typed

type Tables = dict[str, dict[Any, Any]]
"""The items of each field. One that is no dictionary has the key None."""


class Checkpoint(NamedTuple):
    """What a consumer had after a complete batch."""

    slot: int
    tables: Tables
    consumer: str


class Consumer:
    """A database with a cursor, and the program that fills it.

    Attributes:
        tables: The copy.
        slot: The slot of the cursor.
        is_complete: Whether the last batch was.
        may_lose_cursor: Whether a fault excuses ``CursorLost``.
        pause_s_max: The longest time that storing a batch takes.
    """

    def __init__(self, context: RunContext, name: str, machine: typed.Machine[Any]) -> None:
        self.name = name
        self.tables: Tables = {}
        self.slot = 0
        self.is_complete = self.may_lose_cursor = False
        self.pause_s_max = 0.1
        self._context, self._machine = context, machine
        self._cursor: str | None = None

    async def run(
        self, process: Process, cluster: Cluster, near: int | None, checkpoints: list[Checkpoint]
    ) -> None:
        """Follow the feed until the process is killed."""
        async with cluster.connect(near) as client:
            shop = typed.Client(client, MACHINE_NAME)
            while True:
                with suppress(paxos.RequestRefused):
                    await self._follow(process, shop, checkpoints)
                await trio.sleep(0.1)

    async def _follow(
        self, process: Process, shop: typed.Client, checkpoints: list[Checkpoint]
    ) -> None:
        try:
            async for batch in shop.changes(self._machine, after=self._cursor):
                await trio.sleep(process.rng.random() ** 2 * self.pause_s_max)
                if not process.is_dead:
                    self._store(batch, checkpoints)
        except typed.CursorLost as error:
            if not self.may_lose_cursor:
                self._context.violate("no needless loss", f"{self.name}: {error}")
            self._context.record(self.name, "cursor lost", error)
            self._cursor, self.is_complete = None, False

    def _store(self, batch: typed.ChangeBatch[Any], checkpoints: list[Checkpoint]) -> None:
        context = self._context
        for each in batch.changes:
            if each.kind == "reset":
                self.tables[each.field] = {}
                if each.field == "steps" and self._cursor is not None:
                    context.record(self.name, "reset by a migration", batch.slot)
            elif each.kind == "delete":
                self.tables[each.field].pop(each.key, None)
            else:
                last = self.tables["steps"].get(None)
                if (each.field, each.kind) == ("steps", "put") and last not in (
                    None,
                    each.value - 1,
                ):
                    text = f"{self.name} gets step {each.value} after step {last}"
                    context.violate("each change once", text)
                self.tables[each.field][each.key] = each.value
        if not batch.is_complete and any(each.commit for each in batch.changes):
            context.record(self.name, "change during a copy", batch.slot)
        self._cursor, self.slot, self.is_complete = batch.cursor, batch.slot, batch.is_complete
        if batch.is_complete:
            context.record(self.name, "complete batch", batch.slot)
            tables = {name: dict(items) for name, items in self.tables.items()}
            checkpoints.append(Checkpoint(batch.slot, tables, self.name))


def tables_of(state: Any) -> Tables:
    """Return what a consumer must have of a state."""
    values = {name: getattr(state, name) for name in FIELDS}
    return {n: dict(v) if isinstance(v, Mapping) else {None: v} for n, v in values.items()}


def check_copies(cluster: Cluster, checkpoints: list[Checkpoint]) -> None:
    """Raise ``Violation`` unless each checkpoint equals the cluster's state at its slot."""
    checkpoints = sorted(checkpoints, key=lambda each: each.slot)
    states = cluster.replay([each.slot for each in checkpoints])
    for (slot, tables, consumer), state in zip(checkpoints, states, strict=True):
        for name, expected in tables_of(state).items():
            if (found := tables[name]) != expected:
                key = next(k for k in (*expected, *found) if found.get(k) != expected.get(k))
                raise Violation(
                    "exact copy",
                    f"at slot {slot} of cluster {cluster.number}, {consumer} has {name}[{key!r}] ="
                    f" {found.get(key)} instead of {expected.get(key)}",
                )
