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
from paxos.fleet.key_layout import ROLLOUTS_ROOT, parse_report_key
from paxos.fleet.rollout_health import Health, HealthMonitor
from paxos.fleet.rollout_plan import (
    ABSENT_CONTENT_TYPE,
    ACTIVE_PHASES,
    Phase,
    Plan,
    Stage,
    State,
    backup_prefix,
    build_stages,
    check_name,
    check_settings,
    check_sites,
    make_corrupt_rollout_error,
    order_sites,
    plan_key,
    state_key,
    value_key,
)
from paxos.fleet.rollout_steps import ObservedRollout, StepExecutor
from paxos.fleet.sites import FleetClient
from paxos.fleet.validating_store import ValidatingStore, ValueRefused
from statemachines.common.requests import as_name_tuple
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

DEFAULT_STAGES: Final = (1.0, 10.0, 100.0)
"""The default stages after the canary stage, as percentages of all sites."""

DEFAULT_SOAK_S: Final = 600.0
"""The default number of seconds that a stage must stay healthy.

The period is long because an edge reports only once a minute.
"""

HEALTH_CHECK_INTERVAL_S: Final = 5.0
"""The seconds between health checks of a stage. With thousands of sites, the wait is longer."""

DELETE_BATCH_MAX: Final = 100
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
        self._step_executor = StepExecutor(client, machine)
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
        stages: Sequence[float] = DEFAULT_STAGES,
        by_hand: bool = False,
        soak: float = DEFAULT_SOAK_S,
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
        delete, canary = as_name_tuple(delete), as_name_tuple(canary)
        values = [Put(setting, *stored(value)) for setting, value in put.items()]
        if not 0 <= tolerate <= 1 or not 0 <= soak < float("inf"):
            raise RequestInvalid(
                "tolerate must be from 0 to 1, and soak must be finite and non-negative;"
                f" got tolerate={tolerate}, soak={soak}"
            )
        check_settings([*put, *delete], sum(len(each.value) for each in values))
        target_sites = await self._reporting_sites() if sites is None else as_name_tuple(sites)
        ordered_sites = order_sites(name, [each.removesuffix("/") for each in target_sites], canary)
        check_sites(name, ordered_sites, [*put, *delete])
        plan = Plan(
            tuple(put),
            tuple(delete),
            ordered_sites,
            build_stages(stages, len(dict.fromkeys(canary)), len(ordered_sites)),
            by_hand,
            soak,
            tolerate,
        )
        validator = ValidatingStore(self._client, self._machine)
        await validator.check(
            replace(each, key=f"{site}/{each.key}") for each in values for site in ordered_sites
        )
        keys = plan_key(name), state_key(name)
        result = await self._store.transaction(
            [Condition(key, "revision", "==", 0) for key in keys],
            [
                Put(plan_key(name), plan.encode(), JSON),
                State().put(name),
                *(replace(each, key=value_key(name, each.key)) for each in values),
            ],
        )
        if not result.succeeded:
            raise CommandFailed(
                f"rollout {name} already exists: choose another name, or forget the existing one"
            )
        return await self.get(name)

    async def get(self, name: str) -> Rollout:
        """Return the named rollout. Raise ``CommandFailed`` if it does not exist."""
        return _build_rollout(*await self._load(name))

    async def health(self, name: str) -> Health:
        """Return the sites that became unhealthy after the change or have not received it yet."""
        observed, _ = await self._load(name)
        return await HealthMonitor(self._client, self._machine).poll(observed)

    async def kept(self, name: str) -> tuple[Kept, ...]:
        """Return the keys that a rollback skips because another client has modified them."""
        observed, _ = await self._load(name)
        prefix = backup_prefix(name)
        skipped_keys = []
        start: str | None = ""
        while start is not None:
            page = await self._store.page(prefix, start=start)
            start = page.next_key
            unmodified_keys = {
                previous.key
                for previous, _ in await self._step_executor.unmodified_keys(observed, page.items)
            }
            modified_items = {
                previous.key.removeprefix(prefix): previous
                for previous in page.items
                if previous.key not in unmodified_keys
            }
            existing = await self._step_executor.read(list(modified_items))
            skipped_keys += [
                Kept(key, _decode_value(previous), _decode_value(existing.get(key)))
                for key, previous in modified_items.items()
            ]
        return tuple(skipped_keys)

    # --- operator actions -------------------------------------------------------------------------

    async def pause(self, name: str) -> Rollout:
        """Pause a running rollout until ``resume`` is called."""

        def state_after_pause(observed: ObservedRollout) -> State:
            if observed.state.phase != "running":
                raise CommandFailed(
                    f"{name} is {observed.state.phase}: only a running rollout can be paused"
                )
            return replace(observed.state, phase="paused", why="by hand")

        return await self._update_state(name, state_after_pause)

    async def resume(self, name: str, *, skip: bool = False) -> Rollout:
        """Resume a rollout, ignoring bad health reported so far. Call ``drive`` afterward.

        Args:
            name: The rollout's name.
            skip: Start the next stage now, without waiting for reports from the current one.
        """
        revision = (await self._store.get(state_key(name))).revision

        def state_after_resume(observed: ObservedRollout) -> State:
            state, plan = observed.state, observed.plan
            if state.phase not in ("running", "paused", "stopped"):
                raise CommandFailed(f"{name} is {state.phase}: start a new rollout")
            is_stage_written = state.reached >= plan.stages[state.stage].sites
            if state.phase == "running" and not skip:
                return state
            state = replace(state, phase="running", why="", known=revision)
            return (
                _next_stage(plan, state) if is_stage_written and (skip or plan.by_hand) else state
            )

        return await self._update_state(name, state_after_resume)

    async def rollback(self, name: str) -> Rollout:
        """Start a rollback. Call ``drive`` to restore the previous values.

        Keys that another client has modified since the rollout are skipped. ``kept`` lists them.
        """

        def state_after_rollback(observed: ObservedRollout) -> State:
            if observed.state.phase in ("rolled back", "forgotten"):
                raise CommandFailed(f"{name} is {observed.state.phase} already")
            return replace(observed.state, phase="rolling back", why="")

        return await self._update_state(name, state_after_rollback)

    async def forget(self, name: str) -> None:
        """Delete all records of a rollout. It can no longer be rolled back afterward.

        Raises:
            CommandFailed: The rollout is running or rolling back.
        """

        def state_after_forget(observed: ObservedRollout) -> State:
            if observed.state.phase in ACTIVE_PHASES:
                raise CommandFailed(
                    f"{name} is {observed.state.phase}: pause it or roll it back first"
                )
            return replace(observed.state, phase="forgotten")

        # Set the phase first, so that no rollback can start from partly deleted records.
        await self._update_state(name, state_after_forget)
        observed, _ = await self._load(name)
        items = self._store.items(f"{plan_key(name)}/")
        keys = [item.key async for item in items if item.key != state_key(name)]
        for start in range(0, len(keys), DELETE_BATCH_MAX):
            batch = [Delete(key) for key in keys[start : start + DELETE_BATCH_MAX]]
            await self._store.transaction([observed.unchanged_condition], batch)
        await self._store.transaction(
            [observed.unchanged_condition], [Delete(plan_key(name)), Delete(state_key(name))]
        )

    async def _update_state(
        self, name: str, transition: Callable[[ObservedRollout], State]
    ) -> Rollout:
        """Replace the rollout's state with the result of ``transition``, retrying on conflict."""
        while True:
            observed, _ = await self._load(name)
            state = transition(observed)
            if state == observed.state or await self._write_state(observed, state):
                return await self.get(name)

    async def _write_state(self, observed: ObservedRollout, state: State) -> bool:
        return (
            await self._store.transaction(
                [observed.unchanged_condition], [state.put(observed.name)]
            )
        ).succeeded

    # --- execution --------------------------------------------------------------------------------

    async def drive(self, name: str, tell: Callable[[Rollout], object] = lambda _: None) -> Rollout:
        """Execute a rollout until it is done, rolled back, paused or stopped.

        Any number of clients may call this concurrently. If one is interrupted, another can
        continue.

        Args:
            name: The rollout's name.
            tell: A callback that receives the rollout at the start and after each change.
        """
        monitor = HealthMonitor(self._client, self._machine)
        last_reported: Rollout | None = None
        while True:
            observed, item = await self._load(name)
            rollout = _build_rollout(observed, item)
            if rollout != last_reported:
                tell(rollout)
                last_reported = rollout
            if observed.state.phase not in ACTIVE_PHASES:
                return rollout
            try:
                await self._run_step(observed, monitor)
            except OutcomeUnknown:
                continue  # rereading the state shows whether the step committed

    async def _run_step(self, observed: ObservedRollout, monitor: HealthMonitor) -> None:
        plan, state = observed.plan, observed.state
        if state.phase == "rolling back":
            if await self._step_executor.roll_back(observed):
                await self._write_state(observed, replace(state, phase="rolled back"))
        elif state.reached < plan.stages[state.stage].sites:
            try:
                await self._step_executor.advance(observed)
            except ValueRefused as error:
                await self._write_state(observed, replace(state, phase="stopped", why=str(error)))
        elif plan.by_hand:
            await self._write_state(observed, _finish_manual_stage(plan, state))
        else:
            await self._check_health(observed, monitor)

    async def _check_health(self, observed: ObservedRollout, monitor: HealthMonitor) -> None:
        """Check the stage's health, then stop the rollout, start the next stage or wait."""
        plan, state = observed.plan, observed.state
        health = await monitor.poll(observed)
        tolerated_site_count = int(plan.tolerate * state.reached)
        if len(health.ill) > tolerated_site_count:
            await self._write_state(observed, replace(state, phase="stopped", why=health.told()))
            return
        now = self._client.leases.now()
        healthy_since = monitor.healthy_since(
            now, is_healthy=len(health.lacking) <= tolerated_site_count
        )
        delay = max(HEALTH_CHECK_INTERVAL_S, state.reached / 500)
        if healthy_since is not None:
            remaining = healthy_since + plan.soak - now
            if remaining <= 0:
                await self._write_state(observed, _next_stage(plan, state))
                return
            delay = min(remaining, delay)
        await self._wait_for_state_change(observed, delay)

    async def _wait_for_state_change(self, observed: ObservedRollout, seconds: float) -> None:
        """Wait for ``seconds``, or until the rollout state changes."""
        deadline = self._client.leases.now() + seconds
        query = watch_query(state_key(observed.name), observed.revision, exact=True)
        try:
            await self._client.watch_once(self._machine, query, timeout=seconds)
        except RequestRefused:
            if self._client.leases.now() < deadline:
                raise

    # --- stored state -----------------------------------------------------------------------------

    async def _load(self, name: str) -> tuple[ObservedRollout, KeyValue]:
        """Read a rollout, and return it together with the item that holds its state."""
        check_name(name)
        item = (await self._store.get(state_key(name))).item
        if item is None:
            raise CommandFailed(f"there is no rollout called {name}")
        create_revision, plan = self._plans.get(name) or (0, None)
        if plan is None or create_revision != item.create_revision:
            existing = (await self._store.get(plan_key(name))).item
            # Plan and state are created together. If the revisions differ, the plan was replaced.
            if existing is None or existing.mod_revision != item.create_revision:
                raise make_corrupt_rollout_error(name)
            plan = Plan.decode(name, existing)
            self._plans[name] = item.create_revision, plan
        return ObservedRollout(name, plan, State.decode(name, item), item.mod_revision), item

    async def _reporting_sites(self) -> list[str]:
        """Return all sites that have reported."""
        listing = await read_listing(self._store, [""], keys_only=True)
        sites = {
            reporter.site: None
            for item in listing.items
            if (reporter := parse_report_key(item.key))
        }
        return [site for site in sites if site]

    async def list(self) -> tuple[Rollout, ...]:
        """Return all rollouts, sorted by name."""
        names: dict[str, None] = {}
        start: str | None = f"{ROLLOUTS_ROOT}/"
        while start is not None:
            page = await self._store.summary_page(f"{ROLLOUTS_ROOT}/", start=start, limit=1)
            start = page.next_key
            for item in page.items:
                name = item.key.split("/")[1]
                names[name] = None
                if item.key != plan_key(name):
                    start = f"{plan_key(name)}0"  # skip this rollout's keys: "0" sorts after "/"
        return tuple([await self.get(name) for name in sorted(names)])


def _next_stage(plan: Plan, state: State) -> State:
    """Return the state that follows a completed stage."""
    if state.stage + 1 == len(plan.stages):
        return replace(state, phase="done", why="")
    return replace(state, stage=state.stage + 1)


def _finish_manual_stage(plan: Plan, state: State) -> State:
    """Return the state of a manual rollout after a stage is written: paused, or done."""
    next_state = _next_stage(plan, state)
    if next_state.phase == "done":
        return next_state
    return replace(state, phase="paused", why=f"{plan.stages[state.stage].name} is written")


def _build_rollout(observed: ObservedRollout, item: KeyValue) -> Rollout:
    plan, state = observed.plan, observed.state
    return Rollout(
        observed.name,
        state.phase,
        state.why,
        plan.stages[state.stage],
        plan.stages,
        state.reached,
        plan.sites,
        item.time / 1e6,
    )


def _decode_value(item: KeyValue | None) -> Any:
    if item is None or item.content_type == ABSENT_CONTENT_TYPE:
        return None
    return plain(item.value, item.content_type)
