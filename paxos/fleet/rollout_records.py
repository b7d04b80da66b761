"""The creation, reading and listing of stored rollouts. ``rollout_plan`` defines their keys."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from paxos.core.state_machine import CommandFailed
from paxos.fleet.key_layout import ROLLOUTS_ROOT
from paxos.fleet.rollout_plan import (
    ObservedRollout,
    Plan,
    RolloutCorrupt,
    State,
    check_name,
    make_corrupt_rollout_error,
    parts_prefix,
    plan_key,
    state_key,
    value_key,
)
from statemachines.edge_config.client import Condition, EdgeConfigClient, KeyValue, Put
from statemachines.edge_config.listing import read_listing


class RolloutRecords:
    """The rollouts in a configuration store."""

    def __init__(self, store: EdgeConfigClient) -> None:
        self._store = store
        # Plans can be large and are immutable, so cache them: name -> (create revision, plan).
        self._plans: dict[str, tuple[int, Plan]] = {}

    async def create(self, name: str, plan: Plan, values: Sequence[Put]) -> None:
        """Store a new rollout. Raise ``CommandFailed`` if the name is taken."""
        is_new = [Condition(key, "revision", "==", 0) for key in (plan_key(name), state_key(name))]
        head, parts = plan.encode(name)
        new_values = [replace(each, key=value_key(name, each.key)) for each in values]
        # The rollout exists once the last transaction has committed.
        for operations in (*([part] for part in parts), [*head, State().put(name), *new_values]):
            if not await self._store.transaction(is_new, operations):
                raise CommandFailed(
                    f"rollout {name} already exists: choose another name, or forget the existing"
                    " one"
                )

    async def load(self, name: str) -> ObservedRollout:
        """Read a rollout. Raise ``CommandFailed`` if it does not exist."""
        check_name(name)
        rollout = await self.find(name)
        if rollout is None:
            raise CommandFailed(f"there is no rollout called {name}")
        return rollout

    async def find(self, name: str) -> ObservedRollout | None:
        """Read a rollout. Return None if it does not exist."""
        item = (await self._store.get(state_key(name))).item
        if item is None:
            return None
        created, plan = self._plans.get(name) or (0, None)
        if plan is None or created != item.create_revision:
            try:
                plan = await self._read_plan(name, item)
            except RolloutCorrupt:
                if (await self._store.get(state_key(name))).item == item:
                    raise
                return await self.find(name)  # the rollout was forgotten between the reads
            self._plans[name] = item.create_revision, plan
        state = State.decode(name, item)
        return ObservedRollout(
            name, plan, state, item.mod_revision, item.create_revision, item.time / 1e6
        )

    async def _read_plan(self, name: str, state: KeyValue) -> Plan:
        item = (await self._store.get(plan_key(name))).item
        # Plan and state are created together. If the revisions differ, the plan was replaced.
        if item is None or item.mod_revision != state.create_revision:
            raise make_corrupt_rollout_error(name)
        parts = await read_listing(self._store, [parts_prefix(name)])
        return Plan.decode(name, item, parts.items)

    async def names(self) -> list[str]:
        """Return the sorted names that have keys. An interrupted creation leaves such keys too."""
        names: set[str] = set()
        start: str | None = f"{ROLLOUTS_ROOT}/"
        while start is not None:
            page = await self._store.summary_page(f"{ROLLOUTS_ROOT}/", start=start, limit=1)
            start = page.next_key
            for item in page.items:
                name = item.key.split("/")[1]
                names.add(name)
                if item.key != plan_key(name):
                    start = f"{plan_key(name)}0"  # skip this rollout's keys: "0" sorts after "/"
        return sorted(names)

    async def all(self) -> list[ObservedRollout]:
        """Read all rollouts, sorted by name."""
        return [rollout for name in await self.names() if (rollout := await self.find(name))]

    async def overlapping(self, rollout: ObservedRollout) -> list[ObservedRollout]:
        """Read the other rollouts that share a key with this one."""
        others = []
        for name in await self.names():
            try:
                other = await self.find(name)
            except RolloutCorrupt:
                continue  # no driver can run it, and it must not block a hotfix
            if other and other.created != rollout.created and other.plan.overlaps(rollout.plan):
                others.append(other)
        return others

    async def write_state(self, rollout: ObservedRollout, state: State) -> bool:
        """Replace a rollout's state. Return False if it has changed since it was read."""
        return bool(
            await self._store.transaction([rollout.unchanged_condition], [state.put(rollout.name)])
        )
