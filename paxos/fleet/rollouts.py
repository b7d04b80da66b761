"""Staged (canary) rollouts of a configuration change.

Each stage applies the change to more sites, provided that the sites changed so far stay healthy.

The rollout state is stored in the cluster, and any client can advance it by calling ``drive``. If
that client crashes, another can take over. Several clients may safely call ``drive`` at once. This
module decides when a stage is complete; ``rollout_steps`` performs the writes.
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
from statemachines.edge_config.listing import read_listing

SHARES: Final = (1.0, 10.0, 100.0)
"""The default stages after the canary stage, as percentages of all sites."""

SOAK_S: Final = 600.0
"""The default number of seconds that a stage must stay healthy.

The period is long because an edge reports only once a minute.
"""

LOOK_S: Final = 5.0
"""The seconds between health checks of a stage. With thousands of sites, the wait is longer."""

DELETES: Final = 100
"""Maximum number of keys deleted in one transaction."""


@dataclass(frozen=True, slots=True)
class Kept:
    """A key that a rollback skips because another client modified it after the rollout."""

    key: str
    was: Any
    now: Any


@dataclass(frozen=True, slots=True)
class Rollout:
    """A rollout and its progress.

    Attributes:
        name: The rollout's name.
        phase: "running", "paused" (by an operator), "stopped" (by bad health), "done", "rolling
            back", "rolled back" or "forgotten". "forgotten" means that ``forget`` was interrupted
            and should be called again.
        why: The reason why the rollout is paused or stopped.
        stage: The current stage.
        stages: All stages, in order.
        reached: The number of sites whose configuration contains the change.
        sites: The target sites, in rollout order.
        since: The time of the last state change, in seconds since the Unix epoch.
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
    """A client for a cluster's rollouts.

    Args:
        client: The cluster client.
        machine: The name of the configuration store's state machine.
    """

    def __init__(self, client: FleetClient, machine: str = "config") -> None:
        self._client = client
        self._machine = machine
        self._store = EdgeConfigClient(client, machine)
        self._steps = Steps(client, machine)
        # Plans can be large and are immutable, so cache them: name -> (create revision, plan).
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
        """Create a rollout. Call ``drive`` to execute it.

        Args:
            name: A unique name for the rollout.
            put: The new values by setting name, such as ``{"cam-3/fps": 30}``. Names are relative
                to a site.
            delete: The settings to delete.
            sites: The paths of the target sites. None selects all sites that have reported.
            canary: The sites that receive the change first.
            stages: The stages after the canary stage, as cumulative percentages of all sites.
            by_hand: If true, an operator starts each stage by calling ``resume``.
            soak: How many seconds a stage must stay healthy before the next starts automatically.
                Ignored if ``by_hand`` is true.
            tolerate: The fraction of sites, from 0 to 1, that may be unhealthy or lagging.

        Raises:
            RequestInvalid: An argument is invalid.
            ValueRefused: A value violates its schema.
            CommandFailed: A rollout with this name already exists.
        """
        check_name(name)
        delete, canary = names(delete), names(canary)
        values = [Put(setting, *stored(value)) for setting, value in put.items()]
        if not 0 <= tolerate <= 1 or not 0 <= soak < float("inf"):
            raise RequestInvalid(
                "tolerate must be from 0 to 1, and soak must be finite and non-negative;"
                f" got tolerate={tolerate}, soak={soak}"
            )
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
                f"rollout {name} already exists: choose another name, or forget the existing one"
            )
        return await self.get(name)

    async def get(self, name: str) -> Rollout:
        """Return the named rollout. Raise ``CommandFailed`` if it does not exist."""
        return _rollout(*await self._see(name))

    async def health(self, name: str) -> Health:
        """Return the sites that became unhealthy after the change or have not received it yet."""
        seen, _ = await self._see(name)
        return await Watch(self._client, self._machine).look(seen)

    async def kept(self, name: str) -> tuple[Kept, ...]:
        """Return the keys that a rollback skips because another client has modified them."""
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

    # --- operator actions -------------------------------------------------------------------------

    async def pause(self, name: str) -> Rollout:
        """Pause a running rollout until ``resume`` is called."""

        def paused(seen: Seen) -> State:
            if seen.state.phase != "running":
                raise CommandFailed(
                    f"{name} is {seen.state.phase}: only a running rollout can be paused"
                )
            return replace(seen.state, phase="paused", why="by hand")

        return await self._change(name, paused)

    async def resume(self, name: str, *, skip: bool = False) -> Rollout:
        """Resume a rollout, ignoring bad health reported so far. Call ``drive`` afterward.

        Args:
            name: The rollout's name.
            skip: Start the next stage now, without waiting for reports from the current one.
        """
        known = (await self._store.get(state_key(name))).revision

        def resumed(seen: Seen) -> State:
            state, plan = seen.state, seen.plan
            if state.phase not in ("running", "paused", "stopped"):
                raise CommandFailed(f"{name} is {state.phase}: start a new rollout")
            is_written = state.reached >= plan.stages[state.stage].sites
            if state.phase == "running" and not skip:
                return state
            state = replace(state, phase="running", why="", known=known)
            return _next(plan, state) if is_written and (skip or plan.by_hand) else state

        return await self._change(name, resumed)

    async def rollback(self, name: str) -> Rollout:
        """Start a rollback. Call ``drive`` to restore the previous values.

        Keys that another client has modified since the rollout are skipped. ``kept`` lists them.
        """

        def back(seen: Seen) -> State:
            if seen.state.phase in ("rolled back", "forgotten"):
                raise CommandFailed(f"{name} is {seen.state.phase} already")
            return replace(seen.state, phase="rolling back", why="")

        return await self._change(name, back)

    async def forget(self, name: str) -> None:
        """Delete all records of a rollout. It can no longer be rolled back afterward.

        Raises:
            CommandFailed: The rollout is running or rolling back.
        """

        def forgotten(seen: Seen) -> State:
            if seen.state.phase in MOVING:
                raise CommandFailed(f"{name} is {seen.state.phase}: pause it or roll it back first")
            return replace(seen.state, phase="forgotten")

        # Set the phase first, so that no rollback can start from partly deleted records.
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
        """Replace the rollout's state with the result of ``decide``, retrying on conflict."""
        while True:
            seen, _ = await self._see(name)
            state = decide(seen)
            if state == seen.state or await self._set(seen, state):
                return await self.get(name)

    async def _set(self, seen: Seen, state: State) -> bool:
        return (await self._store.transaction([seen.same], [state.put(seen.name)])).succeeded

    # --- execution --------------------------------------------------------------------------------

    async def drive(self, name: str, tell: Callable[[Rollout], object] = lambda _: None) -> Rollout:
        """Execute a rollout until it is done, rolled back, paused or stopped.

        Any number of clients may call this concurrently. If one is interrupted, another can
        continue.

        Args:
            name: The rollout's name.
            tell: A callback that receives the rollout at the start and after each change.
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
                continue  # rereading the state shows whether the step committed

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
        """Check the stage's health, then stop the rollout, start the next stage or wait."""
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
        """Wait for ``seconds``, or until the rollout state changes."""
        until = self._client.leases.now() + seconds
        query = watch_query(state_key(seen.name), seen.revision, exact=True)
        try:
            await self._client.watch_once(self._machine, query, timeout=seconds)
        except RequestRefused:
            if self._client.leases.now() < until:
                raise

    # --- stored state -----------------------------------------------------------------------------

    async def _see(self, name: str) -> tuple[Seen, KeyValue]:
        """Read a rollout, and return it together with the item that holds its state."""
        check_name(name)
        item = (await self._store.get(state_key(name))).item
        if item is None:
            raise CommandFailed(f"there is no rollout called {name}")
        made, plan = self._plans.get(name) or (0, None)
        if plan is None or made != item.create_revision:
            there = (await self._store.get(plan_key(name))).item
            # Plan and state are created together. If the revisions differ, the plan was replaced.
            if there is None or there.mod_revision != item.create_revision:
                raise damaged(name)
            plan = Plan.unpacked(name, there)
            self._plans[name] = item.create_revision, plan
        return Seen(name, plan, State.unpacked(name, item), item.mod_revision), item

    async def _known(self) -> list[str]:
        """Return all sites that have reported."""
        listed = await read_listing(self._store, [""], keys_only=True)
        found = {by.site: None for item in listed.items if (by := parse_report_key(item.key))}
        return [site for site in found if site]

    async def list(self) -> tuple[Rollout, ...]:
        """Return all rollouts, sorted by name."""
        names: dict[str, None] = {}
        start: str | None = f"{ROLLOUTS}/"
        while start is not None:
            page = await self._store.summary_page(f"{ROLLOUTS}/", start=start, limit=1)
            start = page.next_key
            for item in page.items:
                name = item.key.split("/")[1]
                names[name] = None
                if item.key != plan_key(name):
                    start = f"{plan_key(name)}0"  # skip this rollout's keys: "0" sorts after "/"
        return tuple([await self.get(name) for name in sorted(names)])


def _next(plan: Plan, state: State) -> State:
    """Return the state that follows a completed stage."""
    if state.stage + 1 == len(plan.stages):
        return replace(state, phase="done", why="")
    return replace(state, stage=state.stage + 1)


def _handed_over(plan: Plan, state: State) -> State:
    """Return the state of a manual rollout after a stage is written: paused, or done."""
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
