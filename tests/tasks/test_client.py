"""``client.tasks`` in blocking code, asyncio and trio."""

from __future__ import annotations

import asyncio
import queue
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
from paxos.tasks import Schedule, TaskLog, TaskNotDone, TaskUnknown, current_task, task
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
    with client.tasks.worker(sys.modules[__name__], concurrency=2):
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

    @task(kind="divide", attempts=1)
    def newer(by: int, exactly: bool) -> int: ...

    with client.tasks.worker(divide):
        for call, text in [
            ((divide, 0), "ZeroDivisionError"),
            ((divide, 2), "0.5 is not int"),
            ((newer, 1, True), "do not match.*exactly"),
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
        (lambda t: t.worker(), "at least one"),
        (lambda t: t.worker(queue), "no function decorated"),
        (lambda t: t.worker(total, concurrency=0), "concurrency"),
        (lambda t: t.schedule(Schedule("s"), second_try), "exactly one"),
        (lambda t: t.schedule(Schedule("s", every=0), second_try), "0.1 seconds"),
        (lambda t: t.schedule(Schedule("s", every=1, missed="x"), second_try), "latest, all"),
        (lambda t: t.schedule(Schedule("s", cron="@daily"), second_try), "five fields"),
        (lambda t: t.schedule(Schedule("s", cron="0 0 30 2 *"), second_try), "day-of-month"),
        (lambda t: t.schedule(Schedule("s", cron="0 0 1 1 *", zone="Europe"), second_try), "zone"),
    ],
)
def test_api_misuse_raises_a_descriptive_error(
    client: Client, mistake: Callable[[Any], object], text: str
) -> None:
    with pytest.raises((TypeError, ValueError), match=text):
        mistake(client.tasks)
