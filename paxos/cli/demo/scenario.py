"""The demo's failover scenario: its steps and their checks.

A failed check is reported immediately and fails the whole demo. Each write is recorded as
acknowledged as soon as its response arrives, and is never removed from that record, so the final
check detects any lost write.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import trio

from paxos.core.errors import PaxosError
from paxos.errors import OutcomeUnknown, RequestRefused
from paxos.operations.status import NodeResponse
from statemachines.edge_config.format import JSON

if TYPE_CHECKING:
    from paxos.cli.demo.reporter import DemoReporter
    from paxos.testing.processes import ReplicaProcesses
    from statemachines.edge_config.client import EdgeConfigClient, Put

WRITER_COUNT = 8
LOAD_PREFIX = "readings/"
PAUSE_BETWEEN_WRITES_S = 0.002
LOAD_BEFORE_KILL_S = 2.0
LOAD_AFTER_FAILOVER_S = 2.0
RECOVERY_TIMEOUT_S = 15.0
POLL_INTERVAL_S = 0.05
BUCKET_WIDTH_S = 0.1
BUCKETS_BEFORE_KILL = 10
BUCKET_COUNT = 30


class ScenarioFailed(PaxosError):
    """The scenario cannot continue. The message gives the reason."""


@dataclass(slots=True)
class DemoState:
    """State shared by the steps of one run.

    Attributes:
        reporter: Prints the output.
        processes: The replica processes.
        store: A client of the configuration store.
        statuses: Fetches the status of every replica.
        fleet_config: The configuration to import.
        nodes: IDs of all replicas.
        acked_writes: Every acknowledged write of the load.
        ack_times: The time of each acknowledgment, in monotonic seconds.
        indeterminate_writes: Writes with an unknown outcome, which may or may not have been
            applied.
        watch_events: The watch events in order, as (revision, key, value).
        failures: The messages of failed checks.
        killed_node: The node that was killed, or 0 before the kill.
        killed_at: The time of the kill, in monotonic seconds.
        is_writing: Whether the writers should continue.
        active_writers: Number of writers still running.
        nursery: The nursery for the writers and the watch; set when the scenario starts.
    """

    reporter: DemoReporter
    processes: ReplicaProcesses
    store: EdgeConfigClient
    statuses: Callable[[], Awaitable[Sequence[NodeResponse]]]
    fleet_config: Sequence[Put]
    nodes: tuple[int, ...]
    acked_writes: dict[str, bytes] = field(default_factory=dict)
    ack_times: list[float] = field(default_factory=list)
    indeterminate_writes: dict[str, bytes] = field(default_factory=dict)
    watch_events: list[tuple[int, str, bytes | None]] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    killed_node: int = 0
    killed_at: float = 0.0
    is_writing: bool = False
    active_writers: int = 0
    nursery: trio.Nursery | None = None

    def check(self, passed: bool, text: str, failure_text: str) -> None:
        """Print ``text`` if the check passed; otherwise print and record ``failure_text``."""
        if passed:
            self.reporter.passed(text)
        else:
            self.reporter.failed(failure_text)
            self.failures.append(failure_text)


Step = tuple[str, Callable[[DemoState], Awaitable[None]]]
"""A section title and the function that runs the step."""


async def start_cluster(state: DemoState) -> None:
    """Start all replicas and wait for a leader."""
    start = time.monotonic()
    await state.processes.start_all(state.nodes)
    leader = await wait_for_leader(state)
    state.reporter.info(
        f"{len(state.nodes)} processes are ready after {time.monotonic() - start:.1f} s; node "
        f"{leader} is the leader"
    )


async def import_fleet_config(state: DemoState) -> None:
    """Write the fleet's configuration, and read it back."""
    start = time.monotonic()
    result = await state.store.import_entries(state.fleet_config)
    elapsed = time.monotonic() - start
    sites = {
        entry.key.partition("/")[0] for entry in state.fleet_config if entry.key.startswith("site-")
    }
    state.reporter.info(
        f"wrote {result.entries} keys for {len(sites)} sites in {elapsed:.2f} s, in "
        f"{result.transactions} transactions"
    )
    _check_imported_config(
        state,
        await _read_all(state, ""),
        "a linearizable read returns every key with the correct value",
    )


async def kill_leader(state: DemoState) -> None:
    """Watch a prefix, write under it from several clients at once, and kill the leader."""
    state.reporter.info(f"started {WRITER_COUNT} writers and a watch on {LOAD_PREFIX}")
    state.is_writing = True
    await _start_load(state)
    await trio.sleep(LOAD_BEFORE_KILL_S)
    state.killed_node = await wait_for_leader(state)
    before = len(state.acked_writes)
    await state.processes.kill(state.killed_node)
    state.killed_at = time.monotonic()
    state.reporter.info(
        f"sent SIGKILL to node {state.killed_node} after {before} acknowledged writes"
    )
    recovered = await _wait_until(
        _as_async(lambda: _have_writes_resumed(state)), RECOVERY_TIMEOUT_S
    )
    await trio.sleep(LOAD_AFTER_FAILOVER_S)
    report_failover_time(state, recovered)


async def restart_replica(state: DemoState) -> None:
    """Start the killed replica again, still under load, and let it catch up."""
    start = time.monotonic()
    ready = await state.processes.start(state.killed_node)
    acked_count_before = len(state.acked_writes)
    state.reporter.info(
        f"node {state.killed_node} replayed its log through slot {ready['applied_through']}"
        " and is ready"
    )
    target = max(decided for decided, _ in (await _fetch_watermarks(state)).values())

    async def caught_up() -> bool:
        _, applied = (await _fetch_watermarks(state)).get(state.killed_node, (0, -1))
        return applied >= target

    has_caught_up = await _wait_until(caught_up, RECOVERY_TIMEOUT_S)
    elapsed = time.monotonic() - start
    state.check(
        has_caught_up,
        f"it caught up to slot {target} in {elapsed:.1f} s; acknowledged writes rose from "
        f"{acked_count_before} to {len(state.acked_writes)}",
        f"it did not reach slot {target} within {RECOVERY_TIMEOUT_S:.0f} s",
    )


async def verify(state: DemoState) -> None:
    """Stop the load and run the final checks."""
    state.is_writing = False
    await _wait_until(_as_async(lambda: state.active_writers == 0), RECOVERY_TIMEOUT_S)
    await _check_convergence(state)
    all_values = await _read_all(state, "")
    values = {key: value for key, value in all_values.items() if key.startswith(LOAD_PREFIX)}
    _check_durability(state, values)
    _check_imported_config(state, all_values, "the imported configuration is unchanged")
    await _check_watch(state, values)


def _check_imported_config(state: DemoState, values: Mapping[str, bytes], text: str) -> None:
    mismatches = [entry.key for entry in state.fleet_config if values.get(entry.key) != entry.value]
    failure_text = f"{len(mismatches)} imported keys are wrong or missing: {mismatches[:3]}"
    state.check(not mismatches, text, failure_text)


async def _check_convergence(state: DemoState) -> None:
    digests: set[tuple[int, str]] = set()

    async def states_match() -> bool:
        documents = [
            response.document
            for response in await state.statuses()
            if response.document is not None
        ]
        digests.clear()
        digests.update((response["applied_through"], response["digest"]) for response in documents)
        # A node computes the digest of a large state only after it has been idle for a while.
        has_digests = all(digest for _, digest in digests)
        return has_digests and len(documents) == len(state.nodes) and len(digests) == 1

    converged = await _wait_until(states_match, RECOVERY_TIMEOUT_S)
    summary = ", ".join(f"{digest[:16]} at slot {slot}" for slot, digest in sorted(digests))
    state.check(
        converged,
        f"all {len(state.nodes)} replicas have the same state: digest {summary}",
        f"the replicas do not have the same state: {summary or 'none responded'}",
    )


def _check_durability(state: DemoState, values: Mapping[str, bytes]) -> None:
    lost = sorted(key for key, value in state.acked_writes.items() if values.get(key) != value)
    state.check(
        not lost,
        f"all {len(state.acked_writes)} acknowledged writes are present",
        f"{len(lost)} of {len(state.acked_writes)} acknowledged writes are missing: {lost[:3]}",
    )
    unexpected_keys = sorted(
        values.keys() - state.acked_writes.keys() - state.indeterminate_writes.keys()
    )
    state.check(
        not unexpected_keys,
        f"no unexpected keys ({len(state.indeterminate_writes)} writes had an unknown outcome)",
        f"found {len(unexpected_keys)} keys that no client wrote: {unexpected_keys[:3]}",
    )


async def _check_watch(state: DemoState, values: Mapping[str, bytes]) -> None:
    await _wait_until(_as_async(lambda: len(state.watch_events) >= len(values)), RECOVERY_TIMEOUT_S)
    revisions = [revision for revision, _, _ in state.watch_events]
    in_order = all(previous < current for previous, current in pairwise(revisions))
    complete = {key: value for _, key, value in state.watch_events} == dict(values)
    order_note = "" if in_order else ", not in order"
    content_note = "" if complete else ", with other keys or values"
    state.check(
        in_order and complete and len(revisions) == len(values),
        f"the watch delivered all {len(values)} changes exactly once and in order",
        f"the watch delivered {len(revisions)} of {len(values)} changes{order_note}{content_note}",
    )


STEPS: tuple[Step, ...] = (
    ("Start three replicas and elect a leader", start_cluster),
    ("Import a fleet's configuration and read it back", import_fleet_config),
    ("Kill the leader while clients are writing", kill_leader),
    ("Restart the killed replica", restart_replica),
    ("Verify the result", verify),
)


async def run_scenario(state: DemoState, steps: Sequence[Step] = STEPS) -> bool:
    """Run the scenario.

    Args:
        state: A new state, with no replica running yet.
        steps: The steps to run. Tests insert a step that makes a check fail.

    Returns:
        Whether all checks passed.
    """
    async with trio.open_nursery() as nursery:
        state.nursery = nursery
        for title, step in steps:
            with state.reporter.section(title):
                await step(state)
        nursery.cancel_scope.cancel()
    return not state.failures


# --- the load and the watch ---------------------------------------------------------------------


async def _start_load(state: DemoState) -> None:
    assert state.nursery is not None
    revision = (await state.store.stats()).revision
    state.nursery.start_soon(_watch, state, revision)
    for writer in range(1, WRITER_COUNT + 1):
        state.active_writers += 1
        state.nursery.start_soon(write_until_stopped, state, writer)


async def _watch(state: DemoState, after: int) -> None:
    """Record every change under ``LOAD_PREFIX`` after the revision ``after``."""
    async for batch in state.store.watch_batches(LOAD_PREFIX, after=after):
        state.watch_events += [(event.revision, event.key, event.value) for event in batch.events]


async def write_until_stopped(state: DemoState, writer: int) -> None:
    """Write new keys until ``state.is_writing`` is cleared, and record each outcome."""
    number = 0
    while state.is_writing:
        number += 1
        key = f"{LOAD_PREFIX}gateway-{writer}/{number:06d}"
        value = b'{"celsius":%d.%d}' % (15 + number % 20, writer)
        try:
            await state.store.put(key, value, JSON)
        except OutcomeUnknown:
            state.indeterminate_writes[key] = value
        except RequestRefused:
            pass  # a refused write was definitely not applied
        else:
            state.acked_writes[key] = value
            state.ack_times.append(time.monotonic())
        await trio.sleep(PAUSE_BETWEEN_WRITES_S)
    state.active_writers -= 1


async def _read_all(state: DemoState, prefix: str) -> dict[str, bytes]:
    return {item.key: item.value async for item in state.store.items(prefix)}


# --- polling ------------------------------------------------------------------------------------


async def _wait_until(condition: Callable[[], Awaitable[bool]], timeout_s: float) -> bool:
    """Poll until the condition is true; return False on timeout."""
    with trio.move_on_after(timeout_s):
        # The condition depends on other processes, so there is no event to wait for.
        while not await condition():  # noqa: ASYNC110
            await trio.sleep(POLL_INTERVAL_S)
        return True
    return False


def _as_async(condition: Callable[[], bool]) -> Callable[[], Awaitable[bool]]:
    async def wrapper() -> bool:
        return condition()

    return wrapper


async def wait_for_leader(state: DemoState) -> int:
    """Wait for a leader and return its ID. If several claim the role, the highest ballot wins."""
    leader = 0

    async def has_leader() -> bool:
        nonlocal leader
        leaders = [
            response.document
            for response in await state.statuses()
            if response.document is not None and response.document["role"] == "leader"
        ]
        leader = max(leaders, key=_parse_ballot)["node"] if leaders else 0
        return leader > 0

    if not await _wait_until(has_leader, RECOVERY_TIMEOUT_S):
        raise ScenarioFailed(f"no leader was elected within {RECOVERY_TIMEOUT_S:.0f} s")
    return leader


def _parse_ballot(document: dict[str, Any]) -> tuple[int, int]:
    ballot_round, _, node = document["ballot"].partition(".")
    return int(ballot_round), int(node)


async def _fetch_watermarks(state: DemoState) -> dict[int, tuple[int, int]]:
    """Return (decided through, applied through) for each reachable node."""
    return {
        response.document["node"]: (
            response.document["decided_through"],
            response.document["applied_through"],
        )
        for response in await state.statuses()
        if response.document is not None
    }


def _have_writes_resumed(state: DemoState) -> bool:
    """Whether writes have resumed. Ignores responses that may have been in flight at the kill."""
    return bool(state.ack_times) and state.ack_times[-1] > state.killed_at + BUCKET_WIDTH_S


def report_failover_time(state: DemoState, recovered: bool) -> None:
    """Report the longest pause in acknowledged writes, and plot the write rate."""
    times = [state.killed_at, *(at for at in state.ack_times if at > state.killed_at)]
    pause = max(
        (current - previous for previous, current in pairwise(times)), default=RECOVERY_TIMEOUT_S
    )
    state.check(
        recovered,
        f"failover succeeded: writes paused for {pause * 1000:.0f} ms",
        f"nothing was written for {RECOVERY_TIMEOUT_S:.0f} s",
    )
    first = state.killed_at - BUCKETS_BEFORE_KILL * BUCKET_WIDTH_S
    buckets = Counter(int((at - first) / BUCKET_WIDTH_S) for at in state.ack_times if at >= first)
    sparkline = state.reporter.render_sparkline([buckets[number] for number in range(BUCKET_COUNT)])
    label = "writes per 100 ms: |"
    state.reporter.info(f"{label}{sparkline}|")
    state.reporter.info(f"{'':{len(label) + BUCKETS_BEFORE_KILL}}^ SIGKILL")
