"""Functions that an application runs in worker threads behave as they do in production."""

import asyncio
import threading
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from concurrent.futures.thread import BrokenThreadPool
from contextvars import ContextVar

import anyio
import pytest
import trio

import paxos
from jepsen_like.harness.apps import watchdog
from tests.jepsen_like.harness.apps.support import report_of, run

pytestmark = pytest.mark.slow


async def call_with_anyio(function):
    return await anyio.to_thread.run_sync(function)


async def call_with_trio(function):
    return await trio.to_thread.run_sync(function)


async def call_in_default_executor(function):
    return await asyncio.get_running_loop().run_in_executor(None, function)


async def call_in_own_executor(function):
    with ThreadPoolExecutor() as pool:
        return await asyncio.wrap_future(pool.submit(function))


async def observe(call):
    variable, local = ContextVar("variable", default="unset"), threading.local()
    variable.set("caller")
    local.name = "caller"

    def look():
        facts = [variable.get(), vars(local).copy()]
        variable.set("thread")
        local.name = "thread"
        for find in (asyncio.get_running_loop, trio.current_time):
            with pytest.raises(RuntimeError):
                find()
        return facts

    return [*await call(look), variable.get(), local.name]


@pytest.mark.parametrize(
    ("backend", "call"),
    [
        ("asyncio", call_with_anyio),
        ("trio", call_with_anyio),
        ("trio", call_with_trio),
        ("asyncio", asyncio.to_thread),
        ("asyncio", call_in_default_executor),
        ("asyncio", call_in_own_executor),
    ],
)
def test_function_sees_and_changes_what_it_does_in_a_real_thread(backend, call):
    real = anyio.run(observe, call, backend=backend)

    async def scenario(world):
        async with paxos.open_client() as client:
            await client.config.put("key", 1)
        assert await observe(call) == real

    run(scenario, machines={}, backend=backend)


def test_thread_waits_for_the_event_loop_and_is_unwound_at_the_end():
    steps = []

    async def scenario(world):
        def wait(event):
            try:
                steps.append(event.wait())
            finally:
                steps.append("finally")

        event = threading.Event()
        tasks = [
            asyncio.create_task(asyncio.to_thread(wait, e)) for e in (event, threading.Event())
        ]
        async with paxos.open_client() as client:
            await client.config.put("key", 1)
        steps.append("set")
        event.set()
        await tasks[0]

    run(scenario, machines={})
    assert steps == ["set", True, "finally", "finally"]


def test_thread_that_blocks_for_real_fails_the_test_with_its_line(monkeypatch):
    lock = threading.Lock()

    async def scenario(world):
        def block():
            with lock:
                pass

        await asyncio.to_thread(block)

    monkeypatch.setattr(watchdog, "BLOCKED_S_MAX", 1)
    with lock:
        report = report_of(scenario)
    assert "threading.Lock" in report and ", in block\n" in report


async def use_initializer():
    local, names = threading.local(), []

    def connect(name):
        local.name = name
        names.append(name)

    with ThreadPoolExecutor(1, "", connect, ("own",)) as pool:
        seen = [await asyncio.wrap_future(pool.submit(lambda: local.name)) for _ in range(2)]
    default = ThreadPoolExecutor(initializer=connect, initargs=("default",))
    asyncio.get_running_loop().set_default_executor(default)
    return seen, await asyncio.to_thread(lambda: local.name), names


async def use_failing_initializer():
    with ThreadPoolExecutor(initializer=lambda: {}["tea"]) as pool:
        with pytest.raises(BrokenThreadPool):
            await asyncio.wrap_future(pool.submit(int))
        with pytest.raises(BrokenThreadPool):
            pool.submit(int)


async def use_after_shutdown():
    with ThreadPoolExecutor() as pool:
        await asyncio.wrap_future(pool.submit(int))
    with pytest.raises(RuntimeError, match="after shutdown"):
        pool.submit(int)


async def use_busy_pool():
    event, steps = threading.Event(), []
    with ThreadPoolExecutor(max_workers=1) as pool:
        pool.submit(lambda: steps.append(event.wait()))
        futures = [pool.submit(steps.append, number) for number in range(2000)]
        futures[0].cancel()
        event.set()
        await asyncio.wrap_future(futures[-1])
    return steps


async def use_cancelling_shutdown():
    event, pool = threading.Event(), ThreadPoolExecutor(max_workers=1)
    pool.submit(event.wait)
    queued = pool.submit(int)
    pool.shutdown(wait=False, cancel_futures=True)
    event.set()
    return queued.cancelled()


@pytest.mark.parametrize(
    "use",
    [
        use_initializer,
        use_failing_initializer,
        use_after_shutdown,
        use_busy_pool,
        use_cancelling_shutdown,
    ],
)
def test_pool_behaves_as_a_real_one(use):
    real = asyncio.run(use())

    async def scenario(world):
        async with paxos.open_client() as client:
            await client.config.put("key", 1)
        assert await use() == real

    run(scenario, machines={})


def test_process_pool_runs_its_initializer():
    async def scenario(world):
        async with paxos.open_client() as client:
            await client.config.put("key", 1)
        models = []
        with ProcessPoolExecutor(initializer=models.append, initargs=("model",)) as pool:
            assert await asyncio.get_running_loop().run_in_executor(pool, models.pop) == "model"

    run(scenario, machines={})
