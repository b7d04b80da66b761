"""Closed-loop load generator that records the outcome and latency of each operation.

The generator must not be the bottleneck, so a write-only or read-only load is submitted in batches,
without a task per operation. With a mixed load or the ``--awaiting`` option, each in-flight
operation has its own task, which matches the overhead of a program that awaits each call.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from itertools import count, cycle, islice
from random import Random

import trio

from paxos.cli.bench.measure import (
    LoadParameters,
    MeasurementWindow,
    OutcomeStats,
    server_cpu_deltas,
)
from paxos.cli.connect import fetch_statuses, open_client
from paxos.cli.options import Target
from paxos.client.client import Client
from paxos.core.client.events import Done, Failed, Outcome, Refused, Unknown
from paxos.errors import OutcomeUnknown, RequestFailed, RequestRefused

RETRY_DELAY_S = 0.1
"""Delay between a failed operation and the next one."""

UNBATCHED_IN_FLIGHT_MAX = 4
"""With up to this many operations in flight on a connection, each is a separate client call."""

PREBUILT_COMMAND_COUNT = 1024
"""Number of commands built before the run and reused, so that encoding is not measured."""


class Workload:
    """The commands and queries that make up the load.

    Args:
        machine: Name of the state machine.
        commands: Commands, used round-robin.
        queries: Queries, used round-robin.
    """

    def __init__(self, machine: str, commands: Sequence[bytes], queries: Sequence[bytes]) -> None:
        self.machine = machine
        self._commands = cycle(commands)
        self._queries = cycle(queries)

    def commands(self, count: int) -> list[bytes]:
        """Return the next ``count`` commands."""
        return list(islice(self._commands, count))

    def queries(self, count: int) -> list[bytes]:
        """Return the next ``count`` queries."""
        return list(islice(self._queries, count))


class _RunState:
    """State shared by all operations of a run."""

    def __init__(self) -> None:
        self.tally: OutcomeStats | None = None  # None outside the measurement window

    def record(self, outcome: Outcome, seconds: float) -> None:
        if self.tally is None:
            return
        if type(outcome) is Done:
            self.tally.latencies.append(seconds)
        elif isinstance(outcome, Unknown):
            self.tally.unknown += 1
        else:
            self.tally.errors += 1


class _ClosedLoop:
    """A callback-driven closed loop on one connection.

    With up to ``UNBATCHED_IN_FLIGHT_MAX`` operations in flight, each is a separate call. Otherwise
    they form one batch, and the next batch starts when the whole previous one has completed.
    """

    def __init__(
        self, run: _RunState, client: Client, workload: Workload, outstanding: int, *, is_read: bool
    ) -> None:
        self._run = run
        self._client = client
        self._workload = workload
        self._outstanding = outstanding
        self._is_read = is_read
        # Sizes of failed calls, restarted after RETRY_DELAY_S.
        self._failed_batch_sizes: list[int] = []

    async def run(self) -> None:
        """Keep operations in flight until cancelled, and periodically restart failed calls."""
        size = 1 if self._outstanding <= UNBATCHED_IN_FLIGHT_MAX else self._outstanding
        for _ in range(self._outstanding // size):
            self._send_batch(size)
        while True:
            await trio.sleep(RETRY_DELAY_S)
            failed, self._failed_batch_sizes = self._failed_batch_sizes, []
            for size in failed:
                self._send_batch(size)

    def _send_batch(self, size: int) -> None:
        started = time.perf_counter()
        remaining, has_failed = size, False

        def on_outcome(_: int, outcome: Outcome) -> None:
            nonlocal remaining, has_failed
            self._run.record(outcome, time.perf_counter() - started)
            remaining -= 1
            if type(outcome) is not Done:
                has_failed = True
            if remaining:
                return
            if has_failed:
                self._failed_batch_sizes.append(size)
            else:
                self._send_batch(size)

        client, workload = self._client, self._workload
        if self._is_read:
            client.read_nowait(workload.machine, workload.queries(size), on_outcome)
        else:
            client.submit_nowait(workload.machine, workload.commands(size), on_outcome)


async def run_load(
    target: Target,
    load: LoadParameters,
    workload: Workload,
    *,
    task_per_operation: bool = False,
    progress: Callable[[float], None] = lambda _: None,
) -> tuple[OutcomeStats, MeasurementWindow]:
    """Run the load against the target's replicas.

    Args:
        target: The replicas.
        load: Concurrency, read ratio and duration.
        workload: The commands and queries to send.
        task_per_operation: Whether to use one task per operation. Mixed loads always do.
        progress: Called periodically with the elapsed seconds.

    Returns:
        The outcomes, and the time and CPU used during the measurement window.

    Raises:
        RequestRefused: No replica was reachable or responded before the load started.
    """
    run = _RunState()
    gc.collect()
    gc.freeze()
    async with AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(open_client(target)) for _ in range(load.connections)
        ]
        async with trio.open_nursery() as nursery:
            for client in clients:
                # Open a session on each connection, and fail early if the cluster is unusable.
                (first,) = workload.commands(1)
                nursery.start_soon(client.submit, workload.machine, first)
        async with trio.open_nursery() as nursery:
            _start(run, clients, load, workload, nursery, task_per_operation)
            await _run_for(load.warmup_s, 0.0, progress)
            measurement = await _measure(target, load, run, progress)
            nursery.cancel_scope.cancel()
    return measurement


def _start(
    run: _RunState,
    clients: Sequence[Client],
    load: LoadParameters,
    workload: Workload,
    nursery: trio.Nursery,
    task_per_operation: bool,
) -> None:
    """Start the outstanding operations, spread evenly over the connections."""
    seeds = count()
    in_flight_per_client, remainder = divmod(load.outstanding, len(clients))
    for number, client in enumerate(clients):
        outstanding = in_flight_per_client + (number < remainder)
        if task_per_operation or 0 < load.read_ratio < 1:
            for _ in range(outstanding):
                rng = Random(next(seeds))
                nursery.start_soon(_run_operation_loop, run, client, load, workload, rng)
        else:
            is_read = load.read_ratio == 1
            loop = _ClosedLoop(run, client, workload, outstanding, is_read=is_read)
            nursery.start_soon(loop.run)


async def _run_operation_loop(
    run: _RunState, client: Client, load: LoadParameters, workload: Workload, rng: Random
) -> None:
    while True:
        started = time.perf_counter()
        outcome = await _run_operation(client, workload, is_read=rng.random() < load.read_ratio)
        run.record(outcome, time.perf_counter() - started)
        if type(outcome) is not Done:
            await trio.sleep(RETRY_DELAY_S)


async def _run_operation(client: Client, workload: Workload, *, is_read: bool) -> Outcome:
    try:
        if is_read:
            return Done(*await client.read(workload.machine, *workload.queries(1)))
        return await client.submit(workload.machine, *workload.commands(1))
    except OutcomeUnknown as error:
        return Unknown(error.reason)
    except RequestFailed as error:
        return Failed(error.slot, error.reason)
    except RequestRefused as error:
        return Refused(error.reason)


async def _measure(
    target: Target, load: LoadParameters, run: _RunState, progress: Callable[[float], None]
) -> tuple[OutcomeStats, MeasurementWindow]:
    before, leader_before = await _replica_cpu_times(target)
    run.tally = tally = OutcomeStats()
    started, cpu_before = time.perf_counter(), time.process_time()
    await _run_for(load.duration_s, load.warmup_s, progress)
    run.tally = None
    seconds, cpu = time.perf_counter() - started, time.process_time() - cpu_before
    after, leader = await _replica_cpu_times(target)
    if leader != leader_before:
        leader = None
    return tally, MeasurementWindow(seconds, cpu, server_cpu_deltas(before, after), leader)


async def _run_for(seconds: float, elapsed: float, progress: Callable[[float], None]) -> None:
    deadline = trio.current_time() + seconds
    while (remaining := deadline - trio.current_time()) > 0:
        progress(elapsed + seconds - remaining)
        await trio.sleep(min(remaining, RETRY_DELAY_S))


async def _replica_cpu_times(target: Target) -> tuple[dict[str, float | None], str | None]:
    """Return each replica's CPU seconds by URL, and the leader's URL."""
    documents = {response.url: response.document for response in await fetch_statuses(target)}
    used = {
        url: None if document is None else float(document["cpu_s"])
        for url, document in documents.items()
    }
    leaders = [url for url, status in documents.items() if status and status["role"] == "leader"]
    return used, leaders[0] if len(leaders) == 1 else None
