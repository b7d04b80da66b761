"""Staged (canary) rollouts of a configuration change.

Each stage applies the change to more sites, provided that the sites changed so far stay healthy.

The rollout state is stored in the cluster, and any client can advance it by calling ``drive``. If
that client crashes, another can take over. Several clients may safely call ``drive`` at once. This
module chooses the next step, ``rollout_gate`` decides when a stage has passed, and
``rollout_steps`` performs the writes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import batched
from typing import Any, Final

from paxos.core.state_machine import CommandFailed
from paxos.errors import OutcomeUnknown, RequestRefused
from paxos.fleet.key_layout import parse_report_key, probe_key, reports_prefix
from paxos.fleet.rollout_gate import Gate
from paxos.fleet.rollout_health import EvidenceReader, Health, build_health
from paxos.fleet.rollout_plan import (
    ABSENT_CONTENT_TYPE,
    ACTIVE_PHASES,
    RESUMABLE_PHASES,
    SUPERSEDED_BY,
    ObservedRollout,
    Phase,
    Plan,
    Stage,
    State,
    backup_prefix,
    build_stages,
    check_allow_silent,
    check_name,
    check_settings,
    check_sites,
    order_sites,
    plan_key,
    state_key,
)
from paxos.fleet.rollout_records import RolloutRecords
from paxos.fleet.rollout_steps import StepExecutor
from paxos.fleet.sites import FleetClient
from paxos.fleet.validating_store import ValidatingStore, ValueRefused
from statemachines.common.requests import as_name_tuple
from statemachines.edge_config.client import (
    Delete,
    EdgeConfigClient,
    KeyValue,
    Put,
    RequestInvalid,
    watch_query,
)
from statemachines.edge_config.format import TEXT
from statemachines.edge_config.json_client import plain, stored
from statemachines.edge_config.listing import read_internal_keys

DEFAULT_STAGES: Final = (1.0, 10.0, 100.0)
"""The default stages after the canary stage, as percentages of all sites."""

DEFAULT_SOAK_S: Final = 600.0
"""The default number of seconds that a stage must stay healthy.

The period is long because an edge reports only once a minute.
"""

BATCH_KEYS_MAX: Final = 100
"""Maximum number of records deleted, or of probes written, in one transaction."""


@dataclass(frozen=True, slots=True)
class Kept:
    """A key that a rollback skips because another client may have modified it since."""

    key: str
    was: Any
    now: Any


@dataclass(frozen=True, slots=True)
class Rollout:
    """A rollout and its progress.

    Attributes:
        name: The rollout's name.
        phase: "running", "paused" (by an operator), "stopped" (by a failed stage or a later
            rollout), "done", "rolling back", "rolled back" or "forgotten". "forgotten" means that
            ``forget`` was interrupted and should be called again.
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
        self._records = RolloutRecords(self._store)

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
        allow_silent: Sequence[str] = (),
        partial: bool = False,
    ) -> Rollout:
        """Create a rollout. Call ``drive`` to execute it.

        It supersedes every unfinished rollout that changes one of the same keys, which stops.

        Args:
            name: A unique name for the rollout.
            put: The new values by setting name, such as ``{"cam-3/fps": 30}``. Names are relative
                to a site.
            delete: The settings to delete.
            sites: The paths of the target sites. None selects all sites that have reported.
            canary: The sites that receive the change first. Each must have reported, or be in
                ``sites``.
            stages: The stages after the canary stage, as cumulative percentages of all sites.
            by_hand: If true, an operator starts each stage by calling ``resume``.
            soak: How many seconds a site must stay healthy. Its programs and edges must then show
                a sign of life, unless this is 0. Ignored if ``by_hand`` is true.
            tolerate: The fraction of the sites reached, from 0 to 1, that may fail a stage.
            allow_silent: The sites that need no sign of life, as names or shell-style patterns
                such as ``"eu/*"``.
            partial: Whether the last stage may end below all sites.

        Raises:
            RequestInvalid: An argument is invalid.
            ValueRefused: A value violates its schema.
            CommandFailed: A rollout with this name already exists.
        """
        check_name(name)
        delete, canary = as_name_tuple(delete), _site_names(canary)
        allow_silent = _site_names(allow_silent)
        check_allow_silent(allow_silent)
        values = [Put(setting, *stored(value)) for setting, value in put.items()]
        if not 0 <= tolerate <= 1 or not 0 <= soak < float("inf"):
            raise RequestInvalid(
                "tolerate must be from 0 to 1, and soak must be finite and non-negative;"
                f" got tolerate={tolerate}, soak={soak}"
            )
        check_settings([*put, *delete], sum(len(each.value) for each in values))
        target_sites = await self._reporting_sites() if sites is None else _site_names(sites)
        ordered_sites = order_sites(name, target_sites, canary)
        check_sites(name, ordered_sites, [*put, *delete])
        plan = Plan(
            tuple(put),
            tuple(delete),
            ordered_sites,
            build_stages(stages, len(dict.fromkeys(canary)), len(ordered_sites)),
            by_hand,
            soak,
            tolerate,
            allow_silent,
        )
        if plan.stages[-1].sites < len(ordered_sites) and not partial:
            raise RequestInvalid(
                f"the last stage, {plan.stages[-1].name}, covers {plan.stages[-1].sites} of"
                f" {len(ordered_sites)} sites: stages are percentages, so end them with 100, or ask"
                " for a partial rollout with partial=True (--partial)"
            )
        for site in sorted(set(canary).difference(target_sites)):
            if site not in await self._reporting_sites(reports_prefix(site)):
                raise RequestInvalid(
                    f"the canary {site!r} has never reported: `paxos fleet` lists the sites"
                )
        validator = ValidatingStore(self._client, self._machine)
        await validator.check(
            replace(each, key=f"{site}/{each.key}") for each in values for site in ordered_sites
        )
        await self._records.names()  # a client that may not list them leaves no rollout behind
        await self._records.create(name, plan, values)
        await self._supersede(await self._records.load(name))
        return await self.get(name)

    async def _supersede(self, rollout: ObservedRollout) -> Sequence[ObservedRollout]:
        """Stop the earlier rollouts that share a key with this one, and return them.

        This runs after the rollout was created, so it sees all earlier ones, even if they were
        started at the same moment. Every driver repeats it before it writes, because the client
        that created the rollout may have crashed. A step of a stopped rollout cannot commit.
        """
        earlier = []
        for other in await self._records.overlapping(rollout):
            if other.created < rollout.created:
                earlier.append(other)
                await self._stop_for(other, rollout)
            elif other.state.phase != "rolled back":  # a client of 1.1.0 has not stopped this one
                await self._stop_for(rollout, other)
        return earlier

    async def _stop_for(self, earlier: ObservedRollout, later: ObservedRollout) -> None:
        why = f"{SUPERSEDED_BY}{later.name}, which changes the same settings"
        current: ObservedRollout | None = earlier
        while (
            current is not None
            and current.created == earlier.created
            and current.state.phase in RESUMABLE_PHASES
            and not current.state.is_superseded
            and not await self._records.write_state(
                current, replace(current.state, phase="stopped", why=why)
            )
        ):
            current = await self._records.find(earlier.name)

    async def get(self, name: str) -> Rollout:
        """Return the named rollout. Raise ``CommandFailed`` if it does not exist."""
        return _build_rollout(await self._records.load(name))

    async def list(self) -> tuple[Rollout, ...]:
        """Return all rollouts, sorted by name."""
        return tuple(map(_build_rollout, await self._records.all()))

    async def health(self, name: str) -> Health:
        """Return the current problems of the sites that the rollout has reached."""
        observed = await self._records.load(name)
        if observed.state.phase in ("rolled back", "forgotten"):
            return Health({}, ())  # it has no sites any more
        sites = await EvidenceReader(self._client, self._machine, observed).read()
        silent = [
            site
            for site, each in sites.items()
            if observed.plan.needs_answer(site)
            and not each.has_answered(each.probe if each.probe > observed.created else 0)
        ]
        restarting = [
            site
            for site, each in sites.items()
            if observed.plan.needs_answer(site)
            and each.probe > observed.created
            and each.has_answered(each.probe)
            and each.uptime < observed.plan.soak
        ]
        return build_health(sites, silent, restarting)

    async def kept(self, name: str) -> tuple[Kept, ...]:
        """Return the keys that a rollback skips because another client may have modified them."""
        observed = await self._records.load(name)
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
        """Resume a rollout. Call ``drive`` afterward.

        If the rollout has stopped, this acknowledges the bad health that its sites report now.
        Sites that lack the change, drift or are silent get more time, but must still pass.

        Args:
            name: The rollout's name.
            skip: Start the next stage now, without waiting for reports from the current one.

        Raises:
            CommandFailed: The rollout has ended, or a later one has superseded it.
        """
        revision = (await self._store.get(state_key(name))).revision

        def state_after_resume(observed: ObservedRollout) -> State:
            state, plan = observed.state, observed.plan
            if state.phase not in RESUMABLE_PHASES:
                raise CommandFailed(f"{name} is {state.phase}: start a new rollout")
            if state.is_superseded:
                raise CommandFailed(f"{name} was {state.why}: start a new rollout")
            is_stage_written = state.reached >= plan.stages[state.stage].sites
            if state.phase == "running" and not skip:
                return state
            known = revision if state.phase == "stopped" else state.known
            state = replace(state, phase="running", why="", known=known)
            return (
                _next_stage(plan, state) if is_stage_written and (skip or plan.by_hand) else state
            )

        return await self._update_state(name, state_after_resume)

    async def rollback(self, name: str) -> Rollout:
        """Start a rollback. Call ``drive`` to restore the previous values.

        Keys that another client has modified since the rollout are skipped, and so are deleted
        keys whose history has been discarded. ``kept`` lists them.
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
        observed = await self._records.load(name)
        items = self._store.items(f"{plan_key(name)}/")
        keys = [item.key async for item in items if item.key != state_key(name)]
        for batch in batched(map(Delete, keys), BATCH_KEYS_MAX, strict=False):
            await self._store.transaction([observed.unchanged_condition], batch)
        await self._store.transaction(
            [observed.unchanged_condition], [Delete(plan_key(name)), Delete(state_key(name))]
        )

    async def _update_state(
        self, name: str, transition: Callable[[ObservedRollout], State]
    ) -> Rollout:
        """Replace the rollout's state with the result of ``transition``, retrying on conflict."""
        while True:
            observed = await self._records.load(name)
            state = transition(observed)
            if state == observed.state or await self._records.write_state(observed, state):
                return await self.get(name)

    # --- execution --------------------------------------------------------------------------------

    async def drive(self, name: str, tell: Callable[[Rollout], object] = lambda _: None) -> Rollout:
        """Execute a rollout until it is done, rolled back, paused or stopped.

        Any number of clients may call this concurrently. If one is interrupted, another can
        continue.

        Args:
            name: The rollout's name.
            tell: A callback that receives the rollout at the start and after each change.
        """
        last_reported: Rollout | None = None
        earlier: dict[int, Sequence[ObservedRollout]] = {}  # by this rollout's create revision
        while True:
            observed = await self._records.load(name)
            rollout = _build_rollout(observed)
            if rollout != last_reported:
                tell(rollout)
                last_reported = rollout
            if observed.state.phase not in ACTIVE_PHASES:
                return rollout
            try:
                if observed.state.phase == "rolling back":
                    state = await self._roll_back(observed)
                else:
                    if observed.created not in earlier:
                        earlier[observed.created] = await self._supersede(observed)
                    state = await self._roll_forward(observed, earlier[observed.created])
                if state is not None:
                    await self._records.write_state(observed, state)
            except OutcomeUnknown:
                continue  # rereading the state shows whether the step committed

    async def _roll_back(self, observed: ObservedRollout) -> State | None:
        """Run one step of a rollback. Return the state to write, if any."""
        superseded = [
            each
            for each in await self._records.overlapping(observed)
            if each.created < observed.created and each.state.phase in RESUMABLE_PHASES
        ]
        is_done = await self._step_executor.roll_back(observed, superseded)
        return replace(observed.state, phase="rolled back") if is_done else None

    async def _roll_forward(
        self, observed: ObservedRollout, earlier: Sequence[ObservedRollout]
    ) -> State | None:
        """Run one step of a running rollout. Return the state to write, if any."""
        plan, state = observed.plan, observed.state
        if state.reached >= plan.stages[state.stage].sites:
            return _finish_manual_stage(plan, state) if plan.by_hand else await self._soak(observed)
        try:
            await self._step_executor.advance(observed, earlier)
        except ValueRefused as error:
            return replace(state, phase="stopped", why=str(error))
        return None

    async def _soak(self, observed: ObservedRollout) -> State | None:
        """Poll a stage until it passes or fails, and return the state that follows.

        Return None if another client changes the state meanwhile.
        """
        now = self._client.leases.now
        reader, gate = EvidenceReader(self._client, self._machine, observed), Gate(observed, now())
        reread_keys = True
        while (await self._records.load(observed.name)).revision == observed.revision:
            began = now()
            verdict = gate.judge(await reader.read(reread_keys=reread_keys), began, now())
            if verdict.failure:
                return replace(observed.state, phase="stopped", why=verdict.failure)
            if verdict.has_passed and reread_keys:
                return _next_stage(observed.plan, observed.state)
            # A site may be healthy only because someone has overwritten the rollout's value.
            reread_keys = verdict.has_passed
            if not verdict.has_passed:
                await self._probe(observed, gate, verdict.to_probe)
                await self._wait_for_state_change(observed, verdict.delay_s)
        return None

    async def _probe(self, observed: ObservedRollout, gate: Gate, sites: Sequence[str]) -> None:
        """Ask the programs and edges of the sites for a sign of life."""
        for batch in batched(sites, BATCH_KEYS_MAX, strict=False):
            probes = [Put(probe_key(site), observed.name.encode(), TEXT) for site in batch]
            try:
                result = await self._store.transaction([observed.unchanged_condition], probes)
            except OutcomeUnknown:
                return  # the next poll asks for the remaining probes again
            if result.succeeded:
                gate.record_probe(batch, result.revision, self._client.leases.now())

    async def _wait_for_state_change(self, observed: ObservedRollout, seconds: float) -> None:
        """Wait for ``seconds``, or until the rollout state changes."""
        deadline = self._client.leases.now() + seconds
        query = watch_query(state_key(observed.name), observed.revision, exact=True)
        try:
            await self._client.watch_once(self._machine, query, timeout=seconds)
        except RequestRefused:
            if self._client.leases.now() < deadline:
                raise

    async def _reporting_sites(self, prefix: str = "") -> Sequence[str]:
        """Return the sites that have a report under ``prefix``."""
        listing = await read_internal_keys(self._store, prefix)
        sites = {
            reporter.site: None
            for item in listing.items
            if (reporter := parse_report_key(item.key))
        }
        return [site for site in sites if site]


def _site_names(sites: Sequence[str]) -> tuple[str, ...]:
    return tuple(each.removesuffix("/") for each in as_name_tuple(sites))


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


def _build_rollout(observed: ObservedRollout) -> Rollout:
    plan, state = observed.plan, observed.state
    return Rollout(
        observed.name,
        state.phase,
        state.why,
        plan.stages[state.stage],
        plan.stages,
        state.reached,
        plan.sites,
        observed.since,
    )


def _decode_value(item: KeyValue | None) -> Any:
    if item is None or item.content_type == ABSENT_CONTENT_TYPE:
        return None
    return plain(item.value, item.content_type)
