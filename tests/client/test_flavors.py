"""The asyncio and blocking clients behave like the trio client, and never hang."""

from __future__ import annotations

import asyncio
import inspect
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any

import pytest

import paxos
import paxos.blocking
from paxos.client.aio.client import AsyncioClient
from paxos.client.sync import recipes as blocking_recipes
from statemachines.edge_config.json_client import ConfigStore
from statemachines.recipes import counter, lease, lock, queue, registry, semaphore
from tests.client.flavors import FLAVORS, MACHINES
from tests.waiting import HANG_GUARD_S

# The blocking client is a type of its own, and omits what only async code can use.
ASYNC_ONLY = {
    *("cancelled_with", "end_leases", "error", "execute_or_undo", "move", "rest", "run", "saw"),
    "start_query",
}


@pytest.mark.parametrize(
    ("trio_class", "other_class"),
    [
        (paxos.Client, AsyncioClient),
        (paxos.Client, paxos.blocking.Client),
        (ConfigStore, paxos.blocking.Config),
        (lease.Lease, blocking_recipes.Lease),
        (lock.Lock, blocking_recipes.Lock),
        (lock.Election, blocking_recipes.Election),
        (semaphore.Semaphore, blocking_recipes.Semaphore),
        (counter.Counter, blocking_recipes.Counter),
        (queue.Queue, blocking_recipes.Queue),
        (queue.ClaimedItem, blocking_recipes.Taken),
        (registry.Registry, blocking_recipes.Registry),
        (registry.Entry, blocking_recipes.Entry),
    ],
)
def test_asyncio_and_blocking_apis_match_the_trio_signatures(
    trio_class: type, other_class: type
) -> None:
    names = {name for name in dir(trio_class) if not name.startswith("_")}
    if other_class is paxos.blocking.Client:
        names -= ASYNC_ONLY
    missing = names - set(dir(other_class))
    assert missing == set()
    for name in names:
        method, other = getattr(trio_class, name), getattr(other_class, name)
        assert other.__doc__, name
        if callable(method):
            assert parameters(method) == parameters(other), name


def parameters(method: Any) -> list[tuple[str, Any, Any]]:
    found = inspect.signature(method).parameters.values()
    return [(each.name, each.kind, each.default) for each in found if each.name != "self"]


@pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)
def test_request_outcomes_are_the_same_in_trio_asyncio_and_blocking_clients(run: Any) -> None:
    async def scenario(client: Any) -> None:
        assert (await client.submit("counter", b"x")).data == b"1"
        with pytest.raises(paxos.CommandFailed, match="not this one"):
            await client.submit("counter", b"refuse")
        with pytest.raises(paxos.RequestRefused):
            await client.submit("counter", b"x", timeout=-1)
        with pytest.raises(TypeError, match="encode it"):
            await client.submit("counter", "text")
        with pytest.raises(TypeError, match="put it in a list"):
            await client.submit_many("counter", b"x")
        assert await client.submit_many("counter", []) == []
        late = await client.submit_many("counter", [b"x", b"x"], timeout=-1)
        assert [type(each) for each in late] == [paxos.Refused] * 2
        outcomes = await client.submit_many("counter", [b"x", b"refuse", b"x"])
        assert [type(each) for each in outcomes] == [paxos.Done, paxos.Failed, paxos.Done]
        answer = await client.read("counter", b"")
        assert (answer.data, answer.slot) == (b"3", outcomes[2].slot)
        with pytest.raises(paxos.RequestRefused):
            await client.watch_once("counter", b"", timeout=0.01)
        assert await client.read_barrier() >= answer.slot
        with pytest.raises(paxos.RequestRefused):
            await client.read_barrier(timeout=-1)
        assert [each["reachable"] for each in (await client.status()).values()] == [True]

    run(scenario)


@pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)
def test_repr_of_client_result_store_and_lock_shows_their_state(run: Any) -> None:
    clients = []

    async def scenario(client: Any) -> None:
        clients.append(shown := getattr(client, "_blocking", client))
        assert repr(shown).endswith(f"Client of {client.endpoints[0]}, not connected>")
        answer = await client.read("counter", b"", max_age=5)
        assert repr(answer) == f"Answer(slot={answer.slot}, data=b'0', age={answer.age})"
        assert repr(shown).endswith(f", connected to {client.connected_to}>")
        assert repr(shown.config) == f"<ConfigStore 'config' on {shown!r}>"
        assert repr(shown.lock("door")) == "<Lock: the lock 'door', not held>"

    run(scenario)
    assert repr(clients[0]).endswith(", closed>")


def test_repr_of_a_client_omits_credentials_in_its_urls() -> None:
    async def main() -> None:
        url = "own://ann:secret@broker/queue?token=secret"
        async with paxos.open_client([url], transport_for=lambda _: object()) as client:
            assert repr(client) == "<paxos.Client of own://broker/queue, not connected>"

    asyncio.run(main())


@pytest.mark.parametrize("name", ["open_client", "open_local", "open_node"])
def test_async_entry_point_without_async_with_suggests_the_correct_usage(name: str) -> None:
    opening = getattr(paxos, name)(*["cluster.toml", 1][: 1 + (name == "open_node")])
    advice = rf"async with paxos\.{name}.*with paxos\.blocking\.{name}"

    async def awaited() -> None:
        await opening

    with pytest.raises(TypeError, match=advice), opening:
        pass
    with pytest.raises(TypeError, match=advice):
        asyncio.run(awaited())
    with pytest.raises(AttributeError, match=advice):
        _ = opening.config


def test_blocking_client_in_async_with_suggests_a_plain_with() -> None:
    async def main() -> None:
        async with paxos.blocking.open_local(MACHINES, replicas=1):
            pass

    with pytest.raises(TypeError, match="use a plain `with`"):
        asyncio.run(main())


@pytest.mark.parametrize("way", ["trio", "asyncio"])
def test_async_client_has_working_connection_methods(way: str) -> None:
    async def scenario(client: Any) -> None:
        assert isinstance(client, paxos.Client)
        done = await client.submit("counter", b"x")
        client.rest()
        client.move(client.urls[0])
        await client.end_leases()
        assert isinstance(client.error(paxos.Failed(1, "no")), paxos.RequestFailed)
        client.saw(done.slot + 1000)
        with pytest.raises(paxos.RequestRefused):
            await client.read("counter", b"", level="session", timeout=0.05)
        assert client.seen_through == done.slot + 1000
        client.close()
        with pytest.raises(paxos.RequestRefused, match="closed"):
            await client.submit("counter", b"x")

    FLAVORS[way](scenario)


# --- asyncio --------------------------------------------------------------------------------------


def test_canceled_asyncio_calls_are_applied_at_most_once() -> None:
    async def main() -> None:
        async with paxos.open_local(MACHINES, replicas=1) as client:
            calls = [asyncio.create_task(client.submit("counter", b"x")) for _ in range(60)]
            await calls[0]
            cancelled = [call for call in calls[1::2] if call.cancel()]
            await asyncio.gather(*calls, return_exceptions=True)
            done = [call for call in calls if not call.cancelled()]
            assert {call.exception() for call in done} == {None}
            count = int((await client.read("counter", b"")).data)
            assert len(done) <= count <= len(done) + len(cancelled)
            assert len({call.result().data for call in done}) == len(done)

    asyncio.run(main())


def test_asyncio_batch_canceled_before_sending_is_never_sent() -> None:
    async def main() -> None:
        async with paxos.open_local(MACHINES) as client:
            many = asyncio.create_task(client.submit_many("counter", [b"x"] * 5))
            client._wake_scheduled = True  # so that the call and its cancellation arrive together
            await asyncio.sleep(0)
            many.cancel()
            await asyncio.wait([many])
            client._wake_scheduled = False
            assert (await client.submit("counter", b"x")).data == b"1"

    asyncio.run(main())


def test_asyncio_callbacks_are_called_in_the_loop_in_order() -> None:
    async def main() -> None:
        async with paxos.open_local(MACHINES, replicas=1) as client:
            told: asyncio.Queue[tuple[int, Any, int]] = asyncio.Queue()

            def note(position: int, outcome: Any) -> None:
                told.put_nowait((position, type(outcome), threading.get_ident()))

            client.submit_nowait("counter", [b"x", b"refuse"], note)
            here = threading.get_ident()
            assert await told.get() == (0, paxos.Done, here)
            assert await told.get() == (1, paxos.Failed, here)

    asyncio.run(main())


def test_asyncio_client_used_from_another_loop_raises() -> None:
    async def main() -> None:
        async with paxos.open_local(MACHINES, replicas=1) as client:
            elsewhere = asyncio.to_thread(asyncio.run, client.read_barrier())
            with pytest.raises(RuntimeError, match="belongs to the asyncio loop"):
                await elsewhere

    asyncio.run(main())


def test_invalid_target_raises_in_asyncio_and_blocking_clients() -> None:
    async def opened(target: Any) -> None:
        async with paxos.open_client(target):
            pytest.fail("it was opened")

    for target, error in [
        ("no-such-file.toml", paxos.ConfigurationInvalid),
        (["nonsense://here"], paxos.TransportError),
        (paxos.memory_cluster(), paxos.TransportError),  # another thread cannot reach it
    ]:
        with pytest.raises(error):
            asyncio.run(opened(target))
        with pytest.raises(error):
            paxos.blocking.open_client(target)


def test_directory_or_schemeless_target_suggests_the_correct_form(tmp_path: Any) -> None:
    (tmp_path / "cluster.toml").touch()
    for target, meant in [(tmp_path, f"use {tmp_path}/cluster.toml"), ("a:7001", "tcp://a:7001")]:
        with pytest.raises(paxos.ConfigurationInvalid) as refused:
            paxos.blocking.open_client(target)
        assert str(refused.value).endswith(meant)


# --- threads --------------------------------------------------------------------------------------


def test_blocking_client_used_by_many_threads_applies_each_command_once() -> None:
    with (
        paxos.blocking.open_local(MACHINES, replicas=1) as client,
        ThreadPoolExecutor(16) as threads,
    ):
        done = list(threads.map(lambda _: client.submit("counter", b"x"), range(200)))
        assert {int(each.data) for each in done} == set(range(1, 201))


def test_closing_the_blocking_client_fails_calls_in_other_threads() -> None:
    client = paxos.blocking.open_local(MACHINES, replicas=1)
    answered: SimpleQueue[None] = SimpleQueue()

    def watch() -> None:
        changes = client.config.watch(after=0)
        next(changes)
        answered.put(None)
        next(changes)

    with ThreadPoolExecutor(1) as threads:
        watching = threads.submit(watch)
        client.config.put("site-7/fps", 25)
        answered.get()
        client.close()
        with pytest.raises(paxos.RequestRefused):
            watching.result()
    with pytest.raises(paxos.RequestRefused, match="closed"):
        client.config.get("site-7/fps")
    client.close()


def test_blocking_client_is_usable_after_keyboard_interrupt() -> None:
    with paxos.blocking.open_local(MACHINES, replicas=1) as client:
        with pytest.raises(KeyboardInterrupt):
            client.submit_nowait("counter", [b"x"], lambda *_: os.kill(os.getpid(), signal.SIGINT))
            client.watch_once("counter", b"")
        assert client.submit("counter", b"x").data == b"2"


def test_blocking_call_in_a_callback_raises_instead_of_hanging() -> None:
    with paxos.blocking.open_local(MACHINES, replicas=1) as client:
        told: SimpleQueue[object] = SimpleQueue()

        def ask_again(position: int, outcome: object) -> None:
            try:
                client.read_barrier()
            except RuntimeError as error:
                told.put(error)

        client.submit_nowait("counter", [b"x"], ask_again)
        assert "callback" in str(told.get(timeout=HANG_GUARD_S))


def test_keyboard_interrupt_during_wakeup_loses_no_later_wakeup() -> None:
    left = 0

    def interrupt(frame, event, _argument):
        nonlocal left
        if frame.f_code.co_name not in ("wake", "_request_iteration"):
            return None
        left -= event == "line"
        if left == 0:
            raise KeyboardInterrupt
        return interrupt

    with paxos.blocking.open_local(MACHINES, replicas=1) as client:
        told: SimpleQueue[object] = SimpleQueue()
        interrupted, tracer = 0, sys.gettrace()
        for line in range(1, 15):
            left = line
            sys.settrace(interrupt)
            try:
                client.submit("counter", b"x")
            except KeyboardInterrupt:
                interrupted += 1
            finally:
                sys.settrace(tracer)
            client.submit_nowait("counter", [b"x"], lambda _, outcome: told.put(outcome))
            assert isinstance(told.get(timeout=60), paxos.Done)
        assert interrupted >= 5
