"""``client.tasks`` in blocking code, asyncio and trio."""

from __future__ import annotations

import asyncio
import functools
import queue
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Any

import pytest
import trio

import paxos
from paxos.blocking import Client
from paxos.tasks import Schedule, TaskLog, TaskNotDone, TaskUnknown, attempt, current_task, task
from tests.tasks.sample_tasks import second_try


@dataclass(frozen=True)
class Item:
    price: Decimal


@task
def total(items: list[Item], factor: int = 1) -> Item:
    return Item(sum((each.price for each in items), Decimal()) * factor)


@pytest.fixture
def client() -> Iterator[Client]:
    with paxos.blocking.open_local({"tasks": TaskLog}, 1) as opened:
        yield opened


def test_blocking_worker_runs_a_modules_tasks_with_typed_results(client: Client) -> None:
    with client.tasks.worker(sys.modules[__name__], second_try, concurrency=2):
        handle = client.tasks.submit(total.options(id="t"), [Item(Decimal("0.1"))], factor=3)
        assert handle.result() == client.tasks.handle(total, "t").result(0) == Item(Decimal("0.3"))
        assert not handle.cancel()
        assert client.tasks.submit(second_try.options(after=["t"])).result()
    with pytest.raises(TaskUnknown):
        client.tasks.handle(total, "other").status()


@pytest.mark.parametrize("loop", [asyncio, trio])
def test_async_task_runs_in_the_callers_loop_with_progress_and_cancellation(loop: Any) -> None:
    async def main() -> None:
        stopped = loop.Event()

        @task
        async def endless() -> None:
            current_task().progress("half")
            try:
                await loop.Event().wait()
            finally:
                stopped.set()

        def leave(message: str) -> None:
            raise LookupError(message)

        async with (
            paxos.open_local({"tasks": TaskLog}, 1) as client,
            client.tasks.worker(second_try, endless, lease=3),
        ):
            assert await (await client.tasks.submit(second_try)).result() == threading.get_ident()
            handle = await client.tasks.submit(endless)
            with pytest.raises(LookupError, match="half"):
                await handle.result(on_progress=leave)
            with pytest.raises(TimeoutError):
                await handle.result(0.01)
            assert await handle.cancel()
            await stopped.wait()
            with pytest.raises(TaskNotDone, match="cancelled"):
                await handle.result()

    loop.run(main if loop is trio else main())


@pytest.mark.parametrize("loop", [asyncio, trio])
def test_error_in_a_worker_block_is_not_wrapped_in_an_exception_group(loop: Any) -> None:
    async def main() -> None:
        async with paxos.open_local({"tasks": TaskLog}, 1) as client:
            with pytest.raises(LookupError):
                async with client.tasks.worker(total):
                    raise LookupError

    loop.run(main if loop is trio else main())


def test_task_that_cancels_itself_does_not_stop_the_worker(client: Client) -> None:
    @task(attempts=1)
    async def give_up() -> None:
        asyncio.current_task().cancel()
        await asyncio.Event().wait()

    with client.tasks.worker(give_up), pytest.raises(TaskNotDone, match="dead"):
        client.tasks.submit(give_up).result()


def test_exit_in_a_child_coroutine_fails_only_its_task(client: Client) -> None:
    @task(attempts=1)
    async def convert(error: str) -> None:
        async def step() -> None:
            raise {"SystemExit": SystemExit, "KeyboardInterrupt": KeyboardInterrupt}[error]

        await asyncio.gather(step())

    with client.tasks.worker(convert, second_try):
        for error in ("SystemExit", "KeyboardInterrupt"):
            with pytest.raises(TaskNotDone, match=error):
                client.tasks.submit(convert, error).result()
        assert client.tasks.submit(second_try).result()


@pytest.mark.parametrize("finish", [asyncio.run, lambda coroutine: coroutine])
def test_blocking_wrapper_may_run_an_async_function_or_return_it(
    client: Client, finish: Any
) -> None:
    async def double(number: int) -> int:
        await asyncio.sleep(0)
        return 2 * number

    wrapped = task(functools.wraps(double)(lambda number: finish(double(number))))
    with client.tasks.worker(wrapped):
        assert client.tasks.submit(wrapped, 2).result() == 4


def test_thread_that_times_out_fails_its_attempt_and_keeps_its_slot(client: Client) -> None:
    may_end, events = threading.Event(), list[str]()

    @task(attempts=1)
    def hang(name: str) -> None:
        events.append(name)
        may_end.wait()
        events.append(f"{name} {current_task().cancelled}")

    with client.tasks.worker(hang):
        first, second = client.tasks.submit_many(
            [hang.options(timeout=0.5).call("a"), hang.call("b")]
        )
        with pytest.raises(TaskNotDone, match=r"timeout of 0\.5 s"):
            first.result()
        assert second.status().state == "ready"
        may_end.set()
        second.result()
        assert events == ["a", "a True", "b", "b False"]
        assert [(each.id, each.kind) for each in client.tasks.list("dead")] == [(first.id, "hang")]
        client.tasks.retry(first.id)
        assert first.result() is None


def test_tasks_that_wait_for_their_own_tasks_finish_on_one_slot(client: Client) -> None:
    @task
    def leaves(depth: int) -> int:
        children = client.tasks.submit_many(
            [leaves.call(depth - 1) for _ in range(2 * bool(depth))]
        )
        return sum(each.result() for each in children) or 1

    with client.tasks.worker(leaves):
        handles = client.tasks.submit_many(leaves.call(2) for _ in range(3))
        assert [each.result() for each in handles] == [4, 4, 4]


@pytest.mark.slow
def test_batch_is_split_into_commands_and_can_be_submitted_again(client: Client) -> None:
    @task
    def size(data: bytes) -> int:
        return len(data)

    sizes = [*range(70), *[60_000] * 40]
    calls = [size.call(bytes(each)) for each in sizes]
    handles = client.tasks.submit_many(calls)
    client.tasks.submit_many([*calls, calls[-1]])
    assert [each.id for each in client.tasks.list()] == [each.id for each in handles]
    with client.tasks.worker(size):
        assert [each.result() for each in handles] == sizes


def test_result_timeout_holds_while_the_cluster_is_unreachable() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"tcp://127.0.0.1:{silent.getsockname()[1]}"
        with paxos.blocking.open_client(url, timeout=3600) as client, pytest.raises(TimeoutError):
            client.tasks.handle(total, "t").result(timeout=0.1)


def test_closing_the_client_stops_its_worker(client: Client) -> None:
    with pytest.raises(paxos.PaxosError, match="closed"), client.tasks.worker(total):
        client.close()


def test_worker_without_a_task_log_fails_on_entry() -> None:
    with (
        paxos.blocking.open_local({"other": TaskLog}, 1) as client,
        pytest.raises(paxos.CommandFailed, match="tasks"),
        client.tasks.worker(total),
    ):
        pytest.fail("the block ran")


def test_task_failure_is_raised_to_the_caller_and_its_traceback_is_logged(
    client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    @task(attempts=1)
    def divide(by: int) -> int:
        return 1 / by

    with client.tasks.worker(divide):
        for call, text in [
            ((divide, 0), "ZeroDivisionError"),
            ((divide, 2), "0.5 is not int"),
        ]:
            with pytest.raises(TaskNotDone, match=text):
                client.tasks.submit(*call).result()
    assert "return 1 / by" in caplog.text


def test_schedule_triggers_consecutive_runs(client: Client) -> None:
    seen: queue.Queue[datetime] = queue.Queue()

    @task
    def note(separator: str) -> None:
        seen.put(datetime.fromisoformat(current_task().id.split(separator)[1]))

    first = client.tasks.schedule(Schedule("s", every=0.1, missed="all"), note, "@")
    with client.tasks.worker(note):
        assert [(seen.get() - first).total_seconds() for _ in range(3)] == [0, 0.1, 0.2]
    assert [client.tasks.unschedule("s") for _ in range(2)] == [True, False]


@pytest.mark.parametrize(
    ("mistake", "text"),
    [
        (lambda t: task(lambda x: x), "parameter x .* annotation"),
        (lambda t: task(lambda: 1), "-> None"),
        (lambda t: task(lambda *rest: 1), "stored by name"),
        (lambda t: task("name"), "decorates a function"),
        (lambda t: t.submit(total([])), "without calling it"),
        (lambda t: t.submit(total), "missing .*items"),
        (lambda t: t.submit(total, [1]), "parameter items .*not Item"),
        (lambda t: t.submit(total, [], priority=1), r"\.options\(priority"),
        (lambda t: t.submit(total.options(retries=1), []), "retries.*attempts"),
        (lambda t: t.submit(total.options(backoff="1s"), []), "backoff must be a number"),
        (lambda t: t.submit(total.options(deadline=datetime(2040, 1, 1)), []), "no time zone"),
        (lambda t: t.submit(total.options(after=[t.handle(total, "a")]), []), "handle.id"),
        (lambda t: total.options(time_limit=5), "time_limit.*timeout"),
        (lambda t: total.options(timeout=0), "above 0"),
        (lambda t: t.submit_many([total]), r"function\.call"),
        (lambda t: t.worker(), "at least one"),
        (lambda t: t.worker(queue), "no function decorated"),
        (lambda t: t.worker(total, concurrency=0), "concurrency"),
        (lambda t: t.schedule(Schedule("s"), second_try), "exactly one"),
        (lambda t: t.schedule(Schedule("s", every=0), second_try), "0.1 seconds"),
        (lambda t: t.schedule(Schedule("s", every=1, missed="x"), second_try), "latest, all"),
        (lambda t: t.schedule(Schedule("s", cron="@reboot"), second_try), "five fields"),
        (lambda t: t.schedule(Schedule("s", cron="0 0 30 2 *"), second_try), "day-of-month"),
        (lambda t: t.schedule(Schedule("s", cron="0 0 1 1 *", zone="Europe"), second_try), "zone"),
    ],
)
def test_api_misuse_raises_a_descriptive_error(
    client: Client, mistake: Callable[[Any], object], text: str
) -> None:
    with pytest.raises((TypeError, ValueError), match=text):
        mistake(client.tasks)


def test_task_that_polls_an_unstarted_task_is_advised_to_wait(
    client: Client, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attempt, "POLL_WARNING_S", 0)

    @task
    def poll() -> None:
        handle = client.tasks.submit(total, [])
        for _ in range(4):
            handle.status()

    with client.tasks.worker(poll, total):
        client.tasks.submit(poll).result()
    assert caplog.text.count("call result()") == 1


def test_failed_batch_tells_which_calls_were_submitted(client: Client) -> None:
    client.tasks.submit(total.options(id="taken"), [], 1)
    calls = [*(total.call([]) for _ in range(70)), total.options(id="taken").call([], 2)]
    with pytest.raises(paxos.PaxosError, match=r"first 64 of 71 .* other content") as caught:
        client.tasks.submit_many(calls)
    error = caught.value
    assert isinstance(error.__cause__, paxos.CommandFailed)
    assert [each.status().id for each in error.handles] == [each.spec.id for each in calls[:64]]
    client.tasks.submit_many(error.remaining[:-1])
    assert len(client.tasks.list()) == 71
