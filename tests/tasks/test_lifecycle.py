"""Groups, deferrals, reactions, subtasks and logs through ``client.tasks``."""

from __future__ import annotations

import asyncio
import queue
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
import trio

import paxos
from paxos import typed
from paxos.blocking import Client
from paxos.tasks import Schedule, TaskDeferred, TaskLog, TaskNotDone, current_task, details, task
from tests.tasks import lifecycle_tasks
from tests.tasks.lifecycle_tasks import apologize, async_parent, blocking_parent, deploy, square
from tests.waiting import HANG_GUARD_S, wait_until


@dataclass
class Platform(typed.State):
    tasks: list[str | None] = field(default_factory=list)


@dataclass(frozen=True)
class Deploy(typed.Command[Platform, list[str | None]]):
    tenant: str

    def apply(self, state: Platform, at: paxos.Stamp) -> list[str | None]:
        state.tasks += [deploy.options(group=self.tenant).enqueue(name) for name in "ab"]
        return state.tasks


def platform() -> typed.Machine[Platform]:
    return typed.Machine(Platform, Deploy)


@pytest.fixture
def client() -> Iterator[Client]:
    with paxos.blocking.open_local({"tasks": TaskLog, "platform": platform}, 1) as opened:
        yield opened


@pytest.mark.slow
def test_second_tenant_starts_before_the_first_tenants_backlog(client: Client) -> None:
    started, release = queue.Queue[str](), threading.Event()

    @task
    def work(name: str) -> None:
        started.put(name)
        assert release.wait(HANG_GUARD_S)

    with client.tasks.worker(work, concurrency=4):
        backlog = client.tasks.submit_many(
            work.options(group="big").call(f"big {n}") for n in range(200)
        )
        assert started.get(timeout=HANG_GUARD_S) == "big 0"
        client.tasks.submit(work.options(group="small"), "small")
        assert started.get(timeout=HANG_GUARD_S) == "small"
        client.tasks.limit(work, per_group=3)
        assert {started.get(timeout=HANG_GUARD_S) for _ in range(2)} == {"big 1", "big 2"}
        release.set()
        backlog[-1].result(HANG_GUARD_S)


def test_status_and_list_have_the_group_the_wait_and_the_times(client: Client) -> None:
    first, second, _ = (client.tasks.submit(square.options(group=g), 2) for g in ("ä b", "ä b", ""))
    status = second.status()
    assert status.waits_for.startswith(f"a place in group ä b, held by task {first.id}")
    assert (status.state, status.started_at, status.finished_at) == ("blocked", None, None)
    assert [each.id for each in client.tasks.list(group="ä b")] == [first.id, second.id]
    assert [each.waits_for for each in client.tasks.list(limit=1)] == ["a worker"]
    with client.tasks.worker(square):
        second.result(HANG_GUARD_S)
    status = second.status()
    assert status.started_at and status.finished_at and not status.waits_for
    assert status.submitted_at <= status.started_at <= status.finished_at


@pytest.mark.slow
def test_scheduled_task_has_its_group(client: Client) -> None:
    ran = threading.Event()

    @task(group="nightly")
    def tick() -> None:
        ran.set()

    client.tasks.schedule(Schedule("often", every=0.1), tick)
    with client.tasks.worker(tick):
        assert ran.wait(HANG_GUARD_S)
    assert client.tasks.list(group="nightly")


def test_deferral_uses_no_attempt(client: Client, tmp_path: Path) -> None:
    with client.tasks.worker(lifecycle_tasks):
        handle = client.tasks.submit(lifecycle_tasks.polite, str(tmp_path / "marker"))
        assert handle.result(HANG_GUARD_S) == 1


@pytest.mark.parametrize("delay", [-1, float("nan"), 1e9, "30", True])
def test_invalid_deferral_raises_in_the_task(delay: Any) -> None:
    with pytest.raises((TypeError, ValueError), match="TaskDeferred takes"):
        TaskDeferred(delay)


def test_enqueue_returns_the_ids_of_tasks_with_their_group_log_and_reaction(client: Client) -> None:
    ids = typed.BlockingClient(client, "platform").submit(Deploy("acme"))
    with client.tasks.worker(lifecycle_tasks):
        wait_until(lambda: client.tasks.list(kind="deploy"))
        assert [each.id for each in client.tasks.list(group="acme")] == ids
        assert list(client.tasks.handle(deploy, str(ids[1])).logs(follow=True)) == [
            "\x1b[2Jdeploying b",
            "[attempt 1 failed: OSError: no registry]",
            "\x1b[2Jdeploying b",
            "[attempt 2 failed: OSError: no registry]",
        ]
        reactions = [
            client.tasks.handle(apologize, s.id) for s in client.tasks.list("", "apologize")
        ]
        assert [each.result(HANG_GUARD_S) for each in reactions] == ["sorry, a", "sorry, b"]


def test_enqueue_at_level_12_refuses_a_group_and_returns_no_id() -> None:
    @dataclass(frozen=True)
    class Plain(typed.Command[Platform, str | None]):
        def apply(self, state: Platform, at: paxos.Stamp) -> str | None:
            return square.enqueue(2)

    machine, at = typed.Machine(Platform, Deploy, Plain), paxos.Stamp(1, 0, 1)
    at.feature = 12
    assert machine.apply(typed.request_bytes(Plain()), at) == b"\xc0"
    with pytest.raises(typed.StateError, match="paxos upgrade"):
        machine.apply(typed.request_bytes(Deploy("acme")), at)


@pytest.mark.parametrize("feature", [12, 13])
def test_command_without_a_result_may_return_what_enqueue_returns(feature: int) -> None:
    @dataclass(frozen=True)
    class Terse(typed.Command[Platform, None]):
        other_result: str = ""

        def apply(self, state: Platform, at: paxos.Stamp) -> Any:
            task_id = square.enqueue(2)
            return self.other_result or task_id

    machine, at = typed.Machine(Platform, Terse), paxos.Stamp(1, 0, 1)
    at.feature = feature
    assert machine.apply(typed.request_bytes(Terse()), at) == b"\xc0"
    with pytest.raises(typed.StateError, match="the result of Terse"):
        machine.apply(typed.request_bytes(Terse("square")), at)
    assert machine._tables.outbox.backlog(0)["square"]["tasks"] == 1


def test_reaction_must_be_a_task_with_the_same_parameters_and_module() -> None:
    @task
    def local(name: str) -> str:
        return name

    for reaction, text in [(print, "not a task"), (square, "same parameters"), (local, "module")]:
        with pytest.raises(TypeError, match=text):
            deploy.options(on_failure=reaction)
    assert not deploy.options(on_failure=None).call("a").spec.on_failure


def test_reaction_does_not_inherit_the_timeout_of_the_call() -> None:
    sent = deploy.options(timeout=0.5).call("a").spec.details
    assert (deploy._attempt_timeout_s(sent), apologize._attempt_timeout_s(sent)) == (0.5, None)


@pytest.mark.parametrize("plain", [b"{}", b'{"timeout":2}'])
def test_traceparent_does_not_defeat_the_cache_of_details(plain: bytes) -> None:
    traced = details.add_traceparent(plain, "00-1-2-01")
    assert details.split_traceparent(traced) == ("00-1-2-01", plain)
    assert details.decode_details(traced) is details.decode_details(plain)


@pytest.mark.parametrize("loop", [asyncio, trio])
def test_cancelling_a_task_cancels_its_subtasks_unless_they_are_detached(loop: Any) -> None:
    async def main() -> None:
        submitted = loop.Event()

        @task
        async def pipeline() -> None:
            tasks = current_task().client.tasks
            await tasks.submit(square.options(id="kept", detached=True), 1)
            step = await tasks.submit(square.options(id="step"), 1)
            submitted.set()
            await step.result()

        async with paxos.open_local({"tasks": TaskLog}, 1) as client, client.tasks.worker(pipeline):
            handle = await client.tasks.submit(pipeline)
            await submitted.wait()
            await handle.cancel()
            states = [(each.id, each.state) for each in await client.tasks.list(kind="square")]
            assert states == [("kept", "ready"), ("step", "cancelled")]

    loop.run(main if loop is trio else main())


@pytest.mark.parametrize("loop", [asyncio, trio])
@pytest.mark.parametrize("function", [blocking_parent, async_parent])
def test_async_worker_gives_each_kind_of_function_its_client_and_log(
    function: Any, loop: Any
) -> None:
    async def main() -> None:
        async with (
            paxos.open_local({"tasks": TaskLog}, 1) as client,
            client.tasks.worker(lifecycle_tasks),
        ):
            handle = await client.tasks.submit(function, 3)
            assert [line async for line in handle.logs(follow=True)] == ["one", "two"]
            assert await handle.result() == 9

    loop.run(main if loop is trio else main())


@pytest.mark.parametrize("function", [blocking_parent, async_parent])
def test_blocking_worker_gives_each_kind_of_function_its_client(
    client: Client, function: Any
) -> None:
    with client.tasks.worker(lifecycle_tasks):
        assert client.tasks.submit(function.options(attempts=1), 3).result(HANG_GUARD_S) == 9


def test_blocking_client_of_a_trio_worker_ends_with_it_and_leaves_the_trio_client_open() -> None:
    borrowed: list[Client] = []

    @task(attempts=1)
    def locked() -> None:
        borrowed.append(current_task().client)
        with borrowed[0].lock("a"):
            borrowed[0].config.put("key", 1)
        borrowed[0].close()
        borrowed[0].read_barrier()

    async def main() -> None:
        async with paxos.open_local() as client:
            async with client.tasks.worker(locked):
                await (await client.tasks.submit(locked)).result()
            with pytest.raises(paxos.RequestRefused, match="closed"):
                await trio.to_thread.run_sync(borrowed[0].read_barrier)
            assert (await client.config.get("key")).value == 1

    trio.run(main)


@pytest.mark.parametrize("depth", [0, 1])
def test_wait_for_a_task_of_ones_own_group_is_refused(client: Client, depth: int) -> None:
    @task(group="acme", attempts=1)
    def outer(depth: int) -> None:
        inner = middle if depth else outer.options(not_before=3600)
        current_task().client.tasks.submit(inner, 0).result()

    @task(attempts=1)
    def middle(depth: int) -> None:
        current_task().client.tasks.submit(outer.options(not_before=3600), depth).result()

    with client.tasks.worker(outer, middle):
        handle = client.tasks.submit(outer, depth)
        with pytest.raises(TaskNotDone, match=r"can deadlock.*group acme"):
            handle.result(HANG_GUARD_S)


def test_task_that_follows_a_subtasks_log_lends_its_slot(client: Client) -> None:
    @task
    def step() -> None:
        current_task().log("built")

    @task
    def pipeline() -> list[str]:
        return list(current_task().client.tasks.submit(step).logs(follow=True))

    with client.tasks.worker(pipeline, step, concurrency=1):
        assert client.tasks.submit(pipeline).result(HANG_GUARD_S) == ["built"]


def test_following_a_task_of_ones_own_group_is_refused(client: Client) -> None:
    @task(group="acme")
    def pipeline() -> list[str]:
        step = current_task().client.tasks.submit(pipeline)
        assert not list(step.logs())  # this does not wait
        return list(step.logs(follow=True))

    with client.tasks.worker(pipeline), pytest.raises(TaskNotDone, match="can deadlock"):
        client.tasks.submit(pipeline).result(HANG_GUARD_S)


@pytest.mark.slow
def test_follower_sees_a_running_tasks_lines_and_where_some_were_dropped(client: Client) -> None:
    seen = threading.Event()

    @task
    def chatty() -> None:
        current_task().log("first")
        assert seen.wait(HANG_GUARD_S)
        for number in range(5000):
            current_task().log(f"line {number}")
        current_task().log("x" * 100_000)

    with client.tasks.worker(chatty):
        handle = client.tasks.submit(chatty)
        lines = handle.logs(follow=True)
        assert next(lines) == "first"
        seen.set()
        assert list(lines)[-2] == "line 4999"
    first, *rest = handle.logs()
    assert first.endswith("bytes of this log were dropped]")
    assert rest[-1].endswith("x[the rest of this message was dropped]")
    assert sum(len(line) + 1 for line in rest) <= 16 * 1024
