"""The worker: running tasks, and reporting their results, failures and progress."""

from __future__ import annotations

import asyncio
from concurrent.futures import BrokenExecutor, CancelledError, ThreadPoolExecutor

import pytest
import trio
import trio.testing

from statemachines.common.fields import unpack_fields
from statemachines.task_log import format as fmt
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import MICRO
from statemachines.task_log.requests import node_spec, task_spec
from statemachines.worker.handlers import (
    Handler,
    Job,
    NodeUnable,
    TaskFailed,
    Work,
    in_executor,
    in_thread,
)
from statemachines.worker.worker import ANY_KIND, TaskWorker, WorkerBroken
from tests.statemachines.task_log.fake_replica import EPOCH, FakeConnection, pass_time
from tests.statemachines.worker.testbed import (
    LEASE_S,
    WorkerTestbed,
    echo,
    on_virtual_time,
    sleeper,
    work_until_finished,
)

# --- running --------------------------------------------------------------------------------------


def test_worker_reports_results_from_every_handler_type() -> None:
    def square(job: Job) -> bytes:
        return b"%d" % int(job.payload) ** 2

    async def scenario() -> None:
        stage = WorkerTestbed()
        with ThreadPoolExecutor(2) as executor:
            handlers = {
                "echo": echo,
                "thread": in_thread(lambda work: work.job.payload[::-1]),
                "square": in_executor(executor, square),
            }
            await stage.log.submit(
                [
                    task_spec("a", "echo", b"hello"),
                    task_spec("b", "thread", b"hello"),
                    task_spec("c", "square", b"12"),
                ]
            )
            worker = stage.worker(handlers)
            tasks = await work_until_finished(stage, worker, "a", "b", "c")
        assert [task.result for task in tasks] == [b"hello!", b"olleh", b"144"]
        assert {task.node for task in tasks} == {"edge-1"}
        assert sorted(stage.told("done")) == ["a", "b", "c"]
        assert sorted(stage.told("claimed")) == ["a", "b", "c"]

    on_virtual_time(scenario)


def test_worker_passes_dependency_results_as_inputs() -> None:
    seen: list[dict[str, bytes]] = []

    async def join(work: Work) -> bytes:
        seen.append(dict(work.job.inputs))
        return b"+".join(work.job.inputs.values())

    async def scenario() -> None:
        stage = WorkerTestbed()
        await stage.log.submit(
            [
                task_spec("z", "echo", b"1"),
                task_spec("a", "echo", b"2"),
                task_spec("sum", "join", depends_on=["z", "a"]),
            ]
        )
        (task,) = await work_until_finished(
            stage, stage.worker({"echo": echo, "join": join}), "sum"
        )
        assert seen == [{"z": b"1!", "a": b"2!"}]
        assert task.result == b"1!+2!"

    on_virtual_time(scenario)


def test_wildcard_handler_runs_kinds_without_their_own_handler() -> None:
    async def tell_kind(work: Work) -> bytes:
        await trio.lowlevel.checkpoint()
        return f"{work.job.kind} on {work.job.node}".encode()

    async def scenario() -> None:
        stage = WorkerTestbed()
        await stage.log.submit([task_spec("a", "echo", b"x"), task_spec("b", "other")])
        worker = stage.worker({ANY_KIND: tell_kind, "echo": echo})
        own, other = await work_until_finished(stage, worker, "a", "b")
        assert (own.result, other.result) == (b"x!", b"other on edge-1")

    on_virtual_time(scenario)


def test_worker_with_one_slot_runs_one_task_at_a_time_in_order() -> None:
    order: list[bytes] = []

    async def note(work: Work) -> bytes:
        order.append(b"begin " + work.job.payload)
        await pass_time(0.1)
        order.append(b"end " + work.job.payload)
        return b""

    async def scenario() -> None:
        stage = WorkerTestbed()
        await stage.log.submit(
            [
                task_spec("a", "note", b"a"),
                task_spec("b", "note", b"b"),
                task_spec("first", "note", b"first", priority=1),
            ]
        )
        await work_until_finished(stage, stage.worker({"note": note}, slots=1), "a", "b", "first")
        names = [b"first", b"a", b"b"]
        assert order == [part + name for name in names for part in (b"begin ", b"end ")]

    on_virtual_time(scenario)


def test_idle_worker_sends_only_heartbeat_reports() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        worker = stage.worker({"echo": echo})
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            await pass_time(LEASE_S / 2)
            before = stage.replica.slot
            await pass_time(10 * LEASE_S)
            assert 20 <= stage.replica.slot - before <= 31
            worker.stop()

    on_virtual_time(scenario)


@pytest.mark.slow
def test_newly_started_worker_takes_over_tasks_queued_on_other_nodes() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        names = [f"t{number}" for number in range(20)]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stage.worker({"sleep": sleeper(5)}, slots=1).run)
            await pass_time(1)
            await stage.log.submit([task_spec(name, "sleep", size=5 * MICRO) for name in names])
            await pass_time(1)
            nursery.start_soon(stage.worker({"sleep": sleeper(5)}, name="edge-2", slots=1).run)
            tasks = [await stage.finished(name) for name in names]
            nursery.cancel_scope.cancel()
        done = [task.node for task in tasks]
        assert 8 <= done.count("edge-2") <= 12
        assert [task.attempt for task in tasks] == [1] * 20

    on_virtual_time(scenario)


@pytest.mark.parametrize(
    ("failures", "backoff", "not_before", "begun"), [(0, 0, 20, 20), (1, 7 * MICRO, 0, 8)]
)
def test_worker_with_a_long_lease_starts_delayed_tasks_on_time(
    failures: int, backoff: int, not_before: int, begun: float
) -> None:
    last: list[float] = []

    async def fail_first(work: Work) -> bytes:
        if work.job.attempt <= failures:
            await pass_time(1)
            raise OSError("not yet")
        last.append(trio.current_time())
        return b""

    async def scenario() -> None:
        stage = WorkerTestbed()
        earliest = EPOCH + not_before * MICRO if not_before else 0
        await stage.log.submit([task_spec("a", "k", backoff=backoff, not_before=earliest)])
        spec = node_spec("edge-1", "edge", lease=3600 * MICRO)
        link = FakeConnection(stage.replica)
        kinds: list[int] = []
        link.before = lambda command: kinds.append(unpack_fields(command, fmt.FORMAT)[1])
        worker = TaskWorker(TaskLogClient(link), spec, {"k": fail_first})
        await work_until_finished(stage, worker, "a")
        assert begun <= last[0] < begun + 0.5
        assert kinds.count(fmt.HEARTBEAT) < 5

    on_virtual_time(scenario)


# --- failing --------------------------------------------------------------------------------------


async def fail_always(work: Work) -> bytes:
    await trio.lowlevel.checkpoint()
    raise OSError(f"no camera, attempt {work.job.attempt}")


async def fail_permanently(_work: Work) -> bytes:
    await trio.lowlevel.checkpoint()
    raise TaskFailed("bad payload \ud800", retry=False)


async def fail_in_a_nursery(work: Work) -> bytes:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(fail_permanently, work)
    return b""


async def return_text(_work: Work) -> bytes:
    await trio.lowlevel.checkpoint()
    return "text"  # type: ignore[return-value]


async def return_oversized_result(_work: Work) -> bytes:
    await trio.lowlevel.checkpoint()
    return bytes(64 * 1024 + 1)


async def fail_with_long_reason(_work: Work) -> bytes:
    await trio.lowlevel.checkpoint()
    raise TaskFailed("x" * 5000, retry=False)


@pytest.mark.parametrize(
    ("handler", "attempts", "reason"),
    [
        (fail_always, 3, "all 3 attempts are used up: OSError: no camera, attempt 3"),
        (fail_permanently, 1, "bad payload ?"),
        (fail_in_a_nursery, 1, "bad payload ?"),
        (return_text, 1, "the result is not bytes but str"),
        (return_oversized_result, 1, "the result is too long: 65537 bytes, the limit is 65536"),
        (fail_with_long_reason, 1, "x" * 1023 + "…"),
    ],
)
def test_worker_whose_handler_fails_reports_the_reason(
    handler: Handler, attempts: int, reason: str
) -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        await stage.log.submit([task_spec("a", "work"), task_spec("b", "echo", b"still here")])
        handlers = {"echo": echo, "work": handler}
        dead, done = await work_until_finished(stage, stage.worker(handlers), "a", "b")
        assert (dead.state, dead.attempt, dead.reason) == (fmt.DEAD, attempts, reason)
        assert dead.result is None
        assert done.result == b"still here!"
        assert stage.told("failed") == ["a"] * attempts

    on_virtual_time(scenario)


class Unprintable(Exception):
    def __str__(self) -> str:
        raise ValueError("no text")


@pytest.mark.parametrize("where", ["coroutine", "nursery", "thread", "executor"])
@pytest.mark.parametrize(
    "kind",
    [
        SystemExit,
        asyncio.CancelledError,
        CancelledError,
        GeneratorExit,
        BaseException,
        KeyboardInterrupt,
        Unprintable,
    ],
)
def test_any_handler_exception_fails_the_attempt_and_the_worker_continues(
    where: str, kind: type[BaseException]
) -> None:
    def blocking(_: object) -> bytes:
        raise kind(0)

    async def coroutine(work: Work) -> bytes:
        return blocking(work)

    async def nursery(work: Work) -> bytes:
        async with trio.open_nursery() as tasks:
            tasks.start_soon(coroutine, work)
            tasks.start_soon(coroutine, work)
        return b""

    async def scenario() -> None:
        stage = WorkerTestbed()
        await stage.log.submit([task_spec("a", "work", attempts=1), task_spec("b", "echo", b"up")])
        with ThreadPoolExecutor(1) as executor:
            handler = {
                "coroutine": coroutine,
                "nursery": nursery,
                "thread": in_thread(blocking),
                "executor": in_executor(executor, blocking),
            }[where]
            worker = stage.worker({"work": handler, "echo": echo}, slots=1)
            dead, done = await work_until_finished(stage, worker, "a", "b")
        assert (dead.state, done.result) == (fmt.DEAD, b"up!")
        assert kind.__name__ in dead.reason

    if kind is KeyboardInterrupt and where in {"coroutine", "nursery"}:
        # Ctrl-C is raised in whichever coroutine is running, and must stop the worker.
        with pytest.raises((KeyboardInterrupt, BaseExceptionGroup)) as raised:
            on_virtual_time(scenario)
        assert raised.type is kind or raised.group_contains(kind)
    else:
        on_virtual_time(scenario)


def test_broken_executor_stops_the_worker_and_releases_its_tasks() -> None:
    async def broken(_work: Work) -> bytes:
        await trio.lowlevel.checkpoint()
        raise BrokenExecutor("a child died")

    async def scenario() -> None:
        stage = WorkerTestbed()
        await stage.log.submit([task_spec(f"t{number}", "work", attempts=5) for number in range(9)])
        with pytest.raises(WorkerBroken, match="a child died"):
            await stage.worker({"work": broken}, slots=1).run()
        tasks = [await stage.task(f"t{number}") for number in range(9)]
        assert {task.attempt for task in tasks} == {0}  # no task is at fault, so all are released
        assert {task.node for task in tasks} == {""}

    on_virtual_time(scenario)


def test_unhealthy_node_consumes_no_attempts_and_backs_off() -> None:
    able = trio.Event()

    async def unable(work: Work) -> bytes:
        await trio.lowlevel.checkpoint()
        if not able.is_set():
            raise NodeUnable("the program is gone")
        return b"at last"

    async def well(_work: Work) -> bytes:
        await pass_time(0.5)
        return b"well"

    async def scenario() -> None:
        stage = WorkerTestbed()
        async with trio.open_nursery() as nursery:
            sick = stage.worker({"work": unable})
            nursery.start_soon(sick.run)
            await stage.log.submit([task_spec("alone", "work", attempts=1)])
            await stage.until_told("unable", 3)
            other = stage.worker({"work": well}, name="edge-2", slots=2)
            nursery.start_soon(other.run)
            await stage.log.submit([task_spec(f"t{n}", "work", attempts=1) for n in range(20)])
            tasks = [
                await stage.finished(name) for name in ("alone", *(f"t{n}" for n in range(20)))
            ]
            assert {(task.result, task.attempt) for task in tasks} == {(b"well", 1)}
            pauses = [each.detail for each in stage.events if each.what == "unable"]
            assert pauses[:3] == [f"the program is gone; next try in {s} s" for s in (1, 2, 4)]
            able.set()
            other.stop()
            await stage.log.submit([task_spec("later", "work", attempts=1)])
            assert (await stage.finished("later")).result == b"at last"
            sick.stop()

    on_virtual_time(scenario)


@pytest.mark.slow
def test_node_that_fails_every_task_is_deprioritized() -> None:
    async def failing(_work: Work) -> bytes:
        await trio.lowlevel.checkpoint()
        raise TaskFailed("command not found")

    async def well(_work: Work) -> bytes:
        await pass_time(0.5)
        return b""

    async def scenario() -> None:
        stage = WorkerTestbed()
        async with trio.open_nursery() as nursery:
            workers = [
                stage.worker({"work": failing}, slots=1),
                stage.worker({"work": well}, name="edge-2"),
            ]
            for worker in workers:
                nursery.start_soon(worker.run)
            await stage.until_told("registered", 2)
            for number in range(40):
                await stage.log.submit([task_spec(f"t{number}", "work", attempts=10)])
                await pass_time(0.2)
            ended = [await stage.finished(f"t{number}") for number in range(40)]
            assert {task.state for task in ended} == {fmt.DONE}
            assert sum(task.attempt for task in ended) < 60
            for worker in workers:
                worker.stop()

    on_virtual_time(scenario)


# --- progress -------------------------------------------------------------------------------------


def test_progress_reaches_watchers_in_order() -> None:
    async def steps(work: Work) -> bytes:
        for number in range(5):
            assert await work.progress(b"%d" % number)
        return b"end"

    def thread(work: Work) -> bytes:
        return b"told" if work.progress_from_thread(b"half") else b"not told"

    async def scenario() -> None:
        stage = WorkerTestbed()
        await stage.log.submit([task_spec("a", "steps"), task_spec("b", "thread")])
        worker = stage.worker({"steps": steps, "thread": in_thread(thread)})
        _, threaded = await work_until_finished(stage, worker, "a", "b")
        seen: dict[str, list[bytes]] = {"a": [], "b": []}
        async for change in stage.log.watch(after=0):
            if isinstance(change, fmt.TaskChange) and change.state == fmt.CLAIMED:
                seen[change.id] += [change.progress] if change.progress else []
            if len(seen["a"]) == 5 and seen["b"]:
                break
        assert seen == {"a": [b"0", b"1", b"2", b"3", b"4"], "b": [b"half"]}
        assert threaded.result == b"told"

    on_virtual_time(scenario)


def test_progress_report_on_a_lost_claim_cancels_the_handler_immediately() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        ended: list[float] = []

        async def steps(work: Work) -> bytes:
            try:
                while True:
                    await pass_time(0.1)
                    assert await work.progress(b"on")
            finally:
                ended.append(trio.current_time())

        await stage.log.submit([task_spec("a", "steps")])
        worker = stage.worker({"steps": steps})
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            await pass_time(0.5)
            cancelled = trio.current_time()
            await stage.log.cancel("a")
            await pass_time(LEASE_S / 4)
            worker.stop()
        assert ended[0] - cancelled < 0.15
        assert stage.told("lost") == ["a"]

    on_virtual_time(scenario)


def test_progress_report_while_disconnected_does_not_block_the_handler() -> None:
    told: list[bool] = []

    async def scenario() -> None:
        stage = WorkerTestbed()
        link = FakeConnection(stage.replica)

        async def steps(work: Work) -> bytes:
            told.append(await work.progress(b"before"))
            link.cut = True
            told.extend([await work.progress(b"%d" % number) for number in range(50)])
            link.cut = False
            return b"end"

        await stage.log.submit([task_spec("a", "steps")])
        begun = trio.current_time()
        (task,) = await work_until_finished(stage, stage.worker({"steps": steps}, link=link), "a")
        assert (task.result, told) == (b"end", [True] + [False] * 50)
        assert trio.current_time() - begun < LEASE_S

    on_virtual_time(scenario)


def test_worker_progress_over_the_limit_fails_the_task() -> None:
    async def much(work: Work) -> bytes:
        await work.progress(bytes(1025))
        return b""

    async def scenario() -> None:
        stage = WorkerTestbed()
        await stage.log.submit([task_spec("a", "much")])
        (task,) = await work_until_finished(stage, stage.worker({"much": much}), "a")
        assert task.reason == "the progress is too long: 1025 bytes, the limit is 1024"

    on_virtual_time(scenario)
