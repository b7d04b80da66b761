"""Changes that reach a few sites first, and the others once those are well.

The state of a rollout is in the cluster. Whoever calls ``drive`` moves it on; if he dies, anybody
can call it again, and two at once do no harm. It owns when a stage is over. The single steps are
those of ``rollout_steps``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from paxos.core.state_machine import CommandFailed
from paxos.errors import OutcomeUnknown, RequestRefused
from paxos.fleet.key_layout import ROLLOUTS, parse_report_key
from paxos.fleet.rollout_health import Health, Watch
from paxos.fleet.rollout_plan import (
    ABSENT,
    MOVING,
    Phase,
    Plan,
    Stage,
    State,
    check_name,
    check_settings,
    check_sites,
    damaged,
    ordered,
    plan_key,
    staged,
    state_key,
    value_key,
    was_prefix,
)
from paxos.fleet.rollout_steps import Seen, Steps
from paxos.fleet.sites import FleetClient
from paxos.fleet.validating_store import ValidatingStore, ValueRefused
from statemachines.common.requests import names
from statemachines.edge_config.client import (
    Condition,
    Delete,
    EdgeConfigClient,
    KeyValue,
    Put,
    RequestInvalid,
    watch_query,
)
from statemachines.edge_config.format import JSON
from statemachines.edge_config.json_client import plain, stored

SHARES: Final = (1.0, 10.0, 100.0)
"""Stages after the canary sites, in percent of all sites."""

SOAK_S: Final = 600.0
"""How long a stage must have gone well: an edge reports once a minute."""

LOOK_S: Final = 5.0
"""Between two looks at the health of a stage; more where there are thousands of sites."""

DELETES: Final = 100
"""Keys that are deleted together."""


@dataclass(frozen=True, slots=True)
class Kept:
    """A key that a rollback left as it is, because somebody else has changed it since."""

    key: str
    was: Any
    now: Any


@dataclass(frozen=True, slots=True)
class Rollout:
    """A rollout, and how far it has come.

    Attributes:
        name: Its name.
        phase: "running", "paused" (by a person), "stopped" (by bad health), "done", "rolling back",
            "rolled back", or "forgotten" (if that was cut short: forget it again).
        why: Why it is paused or stopped.
        stage: The present stage.
        stages: All of them.
        reached: How many sites have the change in their configuration.
        sites: Where it goes, in order.
        since: When its state changed last, in seconds since 1970.
    """

    name: str
    phase: Phase
    why: str
    stage: Stage
    stages: tuple[Stage, ...]
    reached: int
    sites: tuple[str, ...]
    since: float


class Rollouts:
    """The rollouts of a cluster.

    Args:
        client: The connection.
        machine: The name under which the cluster hosts the configuration.
    """

    def __init__(self, client: FleetClient, machine: str = "config") -> None:
        self._client = client
        self._machine = machine
        self._store = EdgeConfigClient(client, machine)
        self._steps = Steps(client, machine)
        # By name, with the revision that made each: a plan may be long, and never changes.
        self._plans: dict[str, tuple[int, Plan]] = {}

    async def start(
        self,
        name: str,
        put: Mapping[str, object],
        *,
        delete: Sequence[str] = (),
        sites: Sequence[str] | None = None,
        canary: Sequence[str] = (),
        stages: Sequence[float] = SHARES,
        by_hand: bool = False,
        soak: float = SOAK_S,
        tolerate: float = 0.0,
    ) -> Rollout:
        """Begin a rollout; ``drive`` then moves it on.

        Args:
            name: What it is called from now on.
            put: New values by setting, such as ``{"cam-3/fps": 30}``; names begin below a site.
            delete: Settings to delete.
            sites: Paths of the sites it goes to; all that have reported if None.
            canary: Sites that have it first.
            stages: Then to which shares of all sites, in percent.
            by_hand: Let a person begin each stage, with ``resume``.
            soak: Otherwise a stage begins when the one before has gone well for so many seconds.
            tolerate: Which share of the sites may be ill, or lack the change, from 0 to 1.

        Raises:
            RequestInvalid: Something in it cannot be; the text says what.
            ValueRefused: A value does not fit its schema.
            CommandFailed: There is a rollout of this name.
        """
        check_name(name)
        delete, canary = names(delete), names(canary)
        values = [Put(setting, *stored(value)) for setting, value in put.items()]
        if not 0 <= tolerate <= 1 or not 0 <= soak < float("inf"):
            raise RequestInvalid(f"tolerate={tolerate} is no share, or soak={soak} no time")
        check_settings([*put, *delete], sum(len(each.value) for each in values))
        known = await self._known() if sites is None else names(sites)
        where = ordered(name, [each.removesuffix("/") for each in known], canary)
        check_sites(name, where, [*put, *delete])
        plan = Plan(
            tuple(put),
            tuple(delete),
            where,
            staged(stages, len(dict.fromkeys(canary)), len(where)),
            by_hand,
            soak,
            tolerate,
        )
        checked = ValidatingStore(self._client, self._machine)
        await checked.check(
            replace(each, key=f"{site}/{each.key}") for each in values for site in where
        )
        keys = plan_key(name), state_key(name)
        done = await self._store.transaction(
            [Condition(key, "revision", "==", 0) for key in keys],
            [
                Put(plan_key(name), plan.packed(), JSON),
                State().put(name),
                *(replace(each, key=value_key(name, each.key)) for each in values),
            ],
        )
        if not done.succeeded:
            raise CommandFailed(
                f"there is a rollout called {name} already: choose another name, or forget that one"
            )
        return await self.get(name)

    async def get(self, name: str) -> Rollout:
        """Return a rollout; raises CommandFailed if there is none of this name."""
        return _rollout(*await self._see(name))

    async def health(self, name: str) -> Health:
        """Return which of the sites that have the change are ill since, and which still lack it."""
        seen, _ = await self._see(name)
        return await Watch(self._client, self._machine).look(seen)

    async def kept(self, name: str) -> tuple[Kept, ...]:
        """Return the keys that a rollback leaves alone: somebody else has changed them since."""
        seen, _ = await self._see(name)
        prefix = was_prefix(name)
        found = []
        start: str | None = ""
        while start is not None:
            page = await self._store.page(prefix, start=start)
            start = page.next_key
            own = {was.key for was, _ in await self._steps.untouched(seen, page.items)}
            others = {was.key.removeprefix(prefix): was for was in page.items if was.key not in own}
            there = await self._steps.read(list(others))
            found += [Kept(key, _plain(was), _plain(there.get(key))) for key, was in others.items()]
        return tuple(found)

    # --- what a person decides --------------------------------------------------------------------

    async def pause(self, name: str) -> Rollout:
        """Let nothing more happen, until ``resume``."""

        def paused(seen: Seen) -> State:
            if seen.state.phase != "running":
                raise CommandFailed(
                    f"{name} is {seen.state.phase}: only one that runs can be paused"
                )
            return replace(seen.state, phase="paused", why="by hand")

        return await self._change(name, paused)

    async def resume(self, name: str, *, skip: bool = False) -> Rollout:
        """Let a rollout go on, whatever bad health was reported so far; ``drive`` then moves it on.

        Args:
            name: Its name.
            skip: Begin the next stage now, without waiting for reports from this one.
        """
        known = (await self._store.get(state_key(name))).revision

        def resumed(seen: Seen) -> State:
            state, plan = seen.state, seen.plan
            if state.phase not in ("running", "paused", "stopped"):
                raise CommandFailed(f"{name} is {state.phase}: begin another rollout")
            is_written = state.reached >= plan.stages[state.stage].sites
            if state.phase == "running" and not skip:
                return state
            state = replace(state, phase="running", why="", known=known)
            return _next(plan, state) if is_written and (skip or plan.by_hand) else state

        return await self._change(name, resumed)

    async def rollback(self, name: str) -> Rollout:
        """Let each key have again what it was before; ``drive`` then does that.

        Keys that somebody else has changed since stay as they are, and ``kept`` tells them.
        """

        def back(seen: Seen) -> State:
            if seen.state.phase in ("rolled back", "forgotten"):
                raise CommandFailed(f"{name} is {seen.state.phase} already")
            return replace(seen.state, phase="rolling back", why="")

        return await self._change(name, back)

    async def forget(self, name: str) -> None:
        """Delete all that is kept of a rollout: it cannot be rolled back after that.

        Raises:
            CommandFailed: It is under way.
        """

        def forgotten(seen: Seen) -> State:
            if seen.state.phase in MOVING:
                raise CommandFailed(f"{name} is {seen.state.phase}: pause it or roll it back first")
            return replace(seen.state, phase="forgotten")

        # First of all, so that nobody rolls back by half of what was kept.
        await self._change(name, forgotten)
        seen, _ = await self._see(name)
        items = self._store.items(f"{plan_key(name)}/")
        keys = [item.key async for item in items if item.key != state_key(name)]
        for start in range(0, len(keys), DELETES):
            part = [Delete(key) for key in keys[start : start + DELETES]]
            await self._store.transaction([seen.same], part)
        await self._store.transaction(
            [seen.same], [Delete(plan_key(name)), Delete(state_key(name))]
        )

    async def _change(self, name: str, decide: Callable[[Seen], State]) -> Rollout:
        """Change the state of a rollout to what ``decide`` makes of it."""
        while True:
            seen, _ = await self._see(name)
            state = decide(seen)
            if state == seen.state or await self._set(seen, state):
                return await self.get(name)

    async def _set(self, seen: Seen, state: State) -> bool:
        return (await self._store.transaction([seen.same], [state.put(seen.name)])).succeeded

    # --- what moves it on -------------------------------------------------------------------------

    async def drive(self, name: str, tell: Callable[[Rollout], object] = lambda _: None) -> Rollout:
        """Move a rollout on until it is done, rolled back, paused or stopped.

        Any number may do so at once, and whoever is interrupted leaves it to the next.

        Args:
            name: Its name.
            tell: Called with the rollout whenever it has moved.
        """
        watch = Watch(self._client, self._machine)
        told: Rollout | None = None
        while True:
            seen, item = await self._see(name)
            rollout = _rollout(seen, item)
            if rollout != told:
                tell(rollout)
                told = rollout
            if seen.state.phase not in MOVING:
                return rollout
            try:
                await self._move(seen, watch)
            except OutcomeUnknown:
                continue  # the state tells what became of it

    async def _move(self, seen: Seen, watch: Watch) -> None:
        plan, state = seen.plan, seen.state
        if state.phase == "rolling back":
            if await self._steps.go_back(seen):
                await self._set(seen, replace(state, phase="rolled back"))
        elif state.reached < plan.stages[state.stage].sites:
            try:
                await self._steps.go_on(seen)
            except ValueRefused as error:
                await self._set(seen, replace(state, phase="stopped", why=str(error)))
        elif plan.by_hand:
            await self._set(seen, _handed_over(plan, state))
        else:
            await self._judge(seen, watch)

    async def _judge(self, seen: Seen, watch: Watch) -> None:
        """Begin the next stage if this one has gone well for long enough, or stop, or wait."""
        plan, state = seen.plan, seen.state
        health = await watch.look(seen)
        allowed = int(plan.tolerate * state.reached)
        if len(health.ill) > allowed:
            await self._set(seen, replace(state, phase="stopped", why=health.told()))
            return
        now = self._client.leases.now()
        well_since = watch.well_since(now, is_well=len(health.lacking) <= allowed)
        pause = max(LOOK_S, state.reached / 500)
        if well_since is not None:
            left = well_since + plan.soak - now
            if left <= 0:
                await self._set(seen, _next(plan, state))
                return
            pause = min(left, pause)
        await self._wait(seen, pause)

    async def _wait(self, seen: Seen, seconds: float) -> None:
        """Wait for so long, or until somebody changes the state."""
        until = self._client.leases.now() + seconds
        query = watch_query(state_key(seen.name), seen.revision, exact=True)
        try:
            await self._client.watch_once(self._machine, query, timeout=seconds)
        except RequestRefused:
            if self._client.leases.now() < until:
                raise

    # --- what is kept -----------------------------------------------------------------------------

    async def _see(self, name: str) -> tuple[Seen, KeyValue]:
        """Return a rollout as it is, and the item that is its state."""
        check_name(name)
        item = (await self._store.get(state_key(name))).item
        if item is None:
            raise CommandFailed(f"there is no rollout called {name}")
        made, plan = self._plans.get(name) or (0, None)
        if plan is None or made != item.create_revision:
            there = (await self._store.get(plan_key(name))).item
            # Both were written together: if not, this is the plan of another rollout.
            if there is None or there.mod_revision != item.create_revision:
                raise damaged(name)
            plan = Plan.unpacked(name, there)
            self._plans[name] = item.create_revision, plan
        return Seen(name, plan, State.unpacked(name, item), item.mod_revision), item

    async def _known(self) -> list[str]:
        """Return all sites that have reported."""
        found: dict[str, None] = {}
        start: str | None = ""
        revision: int | None = None
        while start is not None:
            page = await self._store.summary_page(start=start, revision=revision)
            found |= {by.site: None for item in page.items if (by := parse_report_key(item.key))}
            start, revision = page.next_key, page.revision
        return [site for site in found if site]

    async def list(self) -> tuple[Rollout, ...]:
        """Return all rollouts there are, by name."""
        names: dict[str, None] = {}
        start: str | None = f"{ROLLOUTS}/"
        while start is not None:
            page = await self._store.summary_page(f"{ROLLOUTS}/", start=start, limit=1)
            start = page.next_key
            for item in page.items:
                name = item.key.split("/")[1]
                names[name] = None
                if item.key != plan_key(name):
                    start = f"{plan_key(name)}0"  # the first that is not below it
        return tuple([await self.get(name) for name in sorted(names)])


def _next(plan: Plan, state: State) -> State:
    """Return the state after a stage that is over."""
    if state.stage + 1 == len(plan.stages):
        return replace(state, phase="done", why="")
    return replace(state, stage=state.stage + 1)


def _handed_over(plan: Plan, state: State) -> State:
    """Return the state after a stage is written, where a person begins the next."""
    after = _next(plan, state)
    if after.phase == "done":
        return after
    return replace(state, phase="paused", why=f"{plan.stages[state.stage].name} is written")


def _rollout(seen: Seen, item: KeyValue) -> Rollout:
    plan, state = seen.plan, seen.state
    return Rollout(
        seen.name,
        state.phase,
        state.why,
        plan.stages[state.stage],
        plan.stages,
        state.reached,
        plan.sites,
        item.time / 1e6,
    )


def _plain(item: KeyValue | None) -> Any:
    if item is None or item.content_type == ABSENT:
        return None
    return plain(item.value, item.content_type)
