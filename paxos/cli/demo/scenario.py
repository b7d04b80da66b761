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
from paxos.operations.status import NodeAnswer
from statemachines.edge_config.format import JSON

if TYPE_CHECKING:
    from paxos.cli.demo.narrator import Narrator
    from paxos.testing.processes import ReplicaProcesses
    from statemachines.edge_config.client import EdgeConfigClient, Put

WRITERS = 8
LOAD_PREFIX = "readings/"
PAUSE_BETWEEN_WRITES_S = 0.002
LOAD_BEFORE_S = 2.0
LOAD_AFTER_S = 2.0
RECOVERY_TIMEOUT_S = 15.0
POLL_S = 0.05
SLICE_S = 0.1
SLICES_BEFORE = 10
SLICES = 30


class ScenarioFailed(PaxosError):
    """The scenario cannot continue. The message gives the reason."""


@dataclass(slots=True)
class Stage:
    """State shared by the steps of one run.

    Attributes:
        narrator: Prints the output.
        processes: The replica processes.
        store: A client of the configuration store.
        statuses: Fetches the status of every replica.
        fleet: The configuration to import.
        nodes: IDs of all replicas.
        acknowledged: Every acknowledged write of the load.
        acknowledged_at: The time of each acknowledgment, in monotonic seconds.
        uncertain: Writes with an unknown outcome, which may or may not have been applied.
        seen: The watch events in order, as (revision, key, value).
        failures: The messages of failed checks.
        killed: The node that was killed, or 0 before the kill.
        killed_at: The time of the kill, in monotonic seconds.
        writing: Whether the writers should continue.
        writers: Number of writers still running.
        background: The nursery for the writers and the watch; set when the scenario starts.
    """

    narrator: Narrator
    processes: ReplicaProcesses
    store: EdgeConfigClient
    statuses: Callable[[], Awaitable[Sequence[NodeAnswer]]]
    fleet: Sequence[Put]
    nodes: tuple[int, ...]
    acknowledged: dict[str, bytes] = field(default_factory=dict)
    acknowledged_at: list[float] = field(default_factory=list)
    uncertain: dict[str, bytes] = field(default_factory=dict)
    seen: list[tuple[int, str, bytes | None]] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    killed: int = 0
    killed_at: float = 0.0
    writing: bool = False
    writers: int = 0
    background: trio.Nursery | None = None

    def check(self, holds: bool, text: str, otherwise: str) -> None:
        """Print ``text`` if the check passed; otherwise print and record ``otherwise``."""
        if holds:
            self.narrator.proved(text)
        else:
            self.narrator.failed(otherwise)
            self.failures.append(otherwise)


Step = tuple[str, Callable[[Stage], Awaitable[None]]]
"""A section title and the function that runs the step."""


async def elect(stage: Stage) -> None:
    """Start all replicas and wait for a leader."""
    began = time.monotonic()
    await stage.processes.start_all(stage.nodes)
    leader = await wait_for_leader(stage)
    stage.narrator.fact(
        f"{len(stage.nodes)} processes are ready after {time.monotonic() - began:.1f} s; node "
        f"{leader} is the leader"
    )


async def import_fleet(stage: Stage) -> None:
    """Write the fleet's configuration, and read it back."""
    began = time.monotonic()
    written = await stage.store.import_entries(stage.fleet)
    took = time.monotonic() - began
    sites = {entry.key.partition("/")[0] for entry in stage.fleet if entry.key.startswith("site-")}
    stage.narrator.fact(
        f"wrote {written.entries} keys for {len(sites)} sites in {took:.2f} s, in "
        f"{written.transactions} transactions"
    )
    _check_fleet(
        stage,
        await _read_all(stage, ""),
        "a linearizable read returns every key with the correct value",
    )


async def kill_leader(stage: Stage) -> None:
    """Watch a prefix, write under it from several clients at once, and kill the leader."""
    stage.narrator.fact(f"started {WRITERS} writers and a watch on {LOAD_PREFIX}")
    stage.writing = True
    await _start_load(stage)
    await trio.sleep(LOAD_BEFORE_S)
    stage.killed = await wait_for_leader(stage)
    before = len(stage.acknowledged)
    await stage.processes.kill(stage.killed)
    stage.killed_at = time.monotonic()
    stage.narrator.fact(f"sent SIGKILL to node {stage.killed} after {before} acknowledged writes")
    recovered = await _wait_until(_now(lambda: _resumed(stage)), RECOVERY_TIMEOUT_S)
    await trio.sleep(LOAD_AFTER_S)
    report_pause(stage, recovered)


async def bring_back(stage: Stage) -> None:
    """Start the killed replica again, still under load, and let it catch up."""
    began = time.monotonic()
    ready = await stage.processes.start(stage.killed)
    missed = len(stage.acknowledged)
    stage.narrator.fact(
        f"node {stage.killed} replayed its log through slot {ready['applied_through']} and is ready"
    )
    target = max(decided for decided, _ in (await _progress(stage)).values())

    async def caught_up() -> bool:
        _, applied = (await _progress(stage)).get(stage.killed, (0, -1))
        return applied >= target

    reached = await _wait_until(caught_up, RECOVERY_TIMEOUT_S)
    took = time.monotonic() - began
    stage.check(
        reached,
        f"it caught up to slot {target} in {took:.1f} s; acknowledged writes rose from "
        f"{missed} to {len(stage.acknowledged)}",
        f"it did not reach slot {target} within {RECOVERY_TIMEOUT_S:.0f} s",
    )


async def prove(stage: Stage) -> None:
    """Stop the load and run the final checks."""
    stage.writing = False
    await _wait_until(_now(lambda: stage.writers == 0), RECOVERY_TIMEOUT_S)
    await _prove_equal_states(stage)
    everything = await _read_all(stage, "")
    found = {key: value for key, value in everything.items() if key.startswith(LOAD_PREFIX)}
    _prove_writes_kept(stage, found)
    _check_fleet(stage, everything, "the imported configuration is unchanged")
    await _prove_watch(stage, found)


def _check_fleet(stage: Stage, found: Mapping[str, bytes], text: str) -> None:
    wrong = [entry.key for entry in stage.fleet if found.get(entry.key) != entry.value]
    otherwise = f"{len(wrong)} imported keys are wrong or missing: {wrong[:3]}"
    stage.check(not wrong, text, otherwise)


async def _prove_equal_states(stage: Stage) -> None:
    digests: set[tuple[int, str]] = set()

    async def equal() -> bool:
        documents = [one.document for one in await stage.statuses() if one.document is not None]
        digests.clear()
        digests.update((one["applied_through"], one["digest"]) for one in documents)
        # A node computes the digest of a large state only after it has been idle for a while.
        taken = all(digest for _, digest in digests)
        return taken and len(documents) == len(stage.nodes) and len(digests) == 1

    holds = await _wait_until(equal, RECOVERY_TIMEOUT_S)
    shown = ", ".join(f"{digest[:16]} at slot {slot}" for slot, digest in sorted(digests))
    stage.check(
        holds,
        f"all {len(stage.nodes)} replicas have the same state: digest {shown}",
        f"the replicas do not have the same state: {shown or 'none responded'}",
    )


def _prove_writes_kept(stage: Stage, found: Mapping[str, bytes]) -> None:
    lost = sorted(key for key, value in stage.acknowledged.items() if found.get(key) != value)
    stage.check(
        not lost,
        f"all {len(stage.acknowledged)} acknowledged writes are present",
        f"{len(lost)} of {len(stage.acknowledged)} acknowledged writes are missing: {lost[:3]}",
    )
    strange = sorted(found.keys() - stage.acknowledged.keys() - stage.uncertain.keys())
    stage.check(
        not strange,
        f"no unexpected keys ({len(stage.uncertain)} writes had an unknown outcome)",
        f"found {len(strange)} keys that no client wrote: {strange[:3]}",
    )


async def _prove_watch(stage: Stage, found: Mapping[str, bytes]) -> None:
    await _wait_until(_now(lambda: len(stage.seen) >= len(found)), RECOVERY_TIMEOUT_S)
    revisions = [revision for revision, _, _ in stage.seen]
    in_order = all(one < other for one, other in pairwise(revisions))
    complete = {key: value for _, key, value in stage.seen} == dict(found)
    disorder = "" if in_order else ", not in order"
    others = "" if complete else ", with other keys or values"
    stage.check(
        in_order and complete and len(revisions) == len(found),
        f"the watch delivered all {len(found)} changes exactly once and in order",
        f"the watch delivered {len(revisions)} of {len(found)} changes{disorder}{others}",
    )


STEPS: tuple[Step, ...] = (
    ("Start three replicas and elect a leader", elect),
    ("Import a fleet's configuration and read it back", import_fleet),
    ("Kill the leader while clients are writing", kill_leader),
    ("Restart the killed replica", bring_back),
    ("Verify the result", prove),
)


async def tell(stage: Stage, steps: Sequence[Step] = STEPS) -> bool:
    """Run the scenario.

    Args:
        stage: A new stage, with no replica running yet.
        steps: The steps to run. Tests insert a step that makes a check fail.

    Returns:
        Whether all checks passed.
    """
    async with trio.open_nursery() as nursery:
        stage.background = nursery
        for title, step in steps:
            with stage.narrator.chapter(title):
                await step(stage)
        nursery.cancel_scope.cancel()
    return not stage.failures


# --- the load and the watch ---------------------------------------------------------------------


async def _start_load(stage: Stage) -> None:
    assert stage.background is not None
    revision = (await stage.store.stats()).revision
    stage.background.start_soon(_watch, stage, revision)
    for writer in range(1, WRITERS + 1):
        stage.writers += 1
        stage.background.start_soon(write_until_stopped, stage, writer)


async def _watch(stage: Stage, after: int) -> None:
    """Record every change under ``LOAD_PREFIX`` after the revision ``after``."""
    async for batch in stage.store.watch_batches(LOAD_PREFIX, after=after):
        stage.seen += [(event.revision, event.key, event.value) for event in batch.events]


async def write_until_stopped(stage: Stage, writer: int) -> None:
    """Write new keys until ``stage.writing`` is cleared, and record each outcome."""
    number = 0
    while stage.writing:
        number += 1
        key = f"{LOAD_PREFIX}gateway-{writer}/{number:06d}"
        value = b'{"celsius":%d.%d}' % (15 + number % 20, writer)
        try:
            await stage.store.put(key, value, JSON)
        except OutcomeUnknown:
            stage.uncertain[key] = value
        except RequestRefused:
            pass  # a refused write was definitely not applied
        else:
            stage.acknowledged[key] = value
            stage.acknowledged_at.append(time.monotonic())
        await trio.sleep(PAUSE_BETWEEN_WRITES_S)
    stage.writers -= 1


async def _read_all(stage: Stage, prefix: str) -> dict[str, bytes]:
    return {item.key: item.value async for item in stage.store.items(prefix)}


# --- polling ------------------------------------------------------------------------------------


async def _wait_until(holds: Callable[[], Awaitable[bool]], timeout_s: float) -> bool:
    """Poll until the condition is true; return False on timeout."""
    with trio.move_on_after(timeout_s):
        # The condition depends on other processes, so there is no event to wait for.
        while not await holds():  # noqa: ASYNC110
            await trio.sleep(POLL_S)
        return True
    return False


def _now(holds: Callable[[], bool]) -> Callable[[], Awaitable[bool]]:
    async def asked() -> bool:
        return holds()

    return asked


async def wait_for_leader(stage: Stage) -> int:
    """Wait for a leader and return its ID. If several claim the role, the highest ballot wins."""
    leader = 0

    async def known() -> bool:
        nonlocal leader
        leading = [
            one.document
            for one in await stage.statuses()
            if one.document is not None and one.document["role"] == "leader"
        ]
        leader = max(leading, key=_ballot)["node"] if leading else 0
        return leader > 0

    if not await _wait_until(known, RECOVERY_TIMEOUT_S):
        raise ScenarioFailed(f"no leader was elected within {RECOVERY_TIMEOUT_S:.0f} s")
    return leader


def _ballot(document: dict[str, Any]) -> tuple[int, int]:
    ballot_round, _, node = document["ballot"].partition(".")
    return int(ballot_round), int(node)


async def _progress(stage: Stage) -> dict[int, tuple[int, int]]:
    """Return (decided through, applied through) for each reachable node."""
    return {
        one.document["node"]: (one.document["decided_through"], one.document["applied_through"])
        for one in await stage.statuses()
        if one.document is not None
    }


def _resumed(stage: Stage) -> bool:
    """Whether writes have resumed. Ignores responses that may have been in flight at the kill."""
    return bool(stage.acknowledged_at) and stage.acknowledged_at[-1] > stage.killed_at + SLICE_S


def report_pause(stage: Stage, recovered: bool) -> None:
    """Report the longest pause in acknowledged writes, and plot the write rate."""
    times = [stage.killed_at, *(at for at in stage.acknowledged_at if at > stage.killed_at)]
    pause = max((other - one for one, other in pairwise(times)), default=RECOVERY_TIMEOUT_S)
    stage.check(
        recovered,
        f"failover succeeded: writes paused for {pause * 1000:.0f} ms",
        f"nothing was written for {RECOVERY_TIMEOUT_S:.0f} s",
    )
    first = stage.killed_at - SLICES_BEFORE * SLICE_S
    slices = Counter(int((at - first) / SLICE_S) for at in stage.acknowledged_at if at >= first)
    drawn = stage.narrator.draw([slices[number] for number in range(SLICES)])
    label = "writes per 100 ms: |"
    stage.narrator.fact(f"{label}{drawn}|")
    stage.narrator.fact(f"{'':{len(label) + SLICES_BEFORE}}^ SIGKILL")
