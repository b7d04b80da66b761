"""Each recipe is cancelled at each of its requests, in trio, asyncio and a plain thread."""

from __future__ import annotations

import asyncio
import random
import signal
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count
from typing import Any

import pytest
import trio

import paxos
from paxos.client.client import running
from paxos.client.recipes import RecipesMixin
from paxos.client.sync.wrappers import AsyncAdapter, run_sync
from statemachines.edge_config.client import EdgeConfigClient
from statemachines.recipes.queue import Queue
from tests.client.flavors import FLAVORS, MACHINES, Awaited

MOMENTS = ["unsent", "in flight", "applied"]


class FaultyClient(RecipesMixin):
    """A client that injects one fault at its request ``number``, counted from 0."""

    def __init__(self, client: Any, number: int, moment: str, fault: Callable[[], Any]) -> None:
        self._port = AsyncAdapter(client._blocking) if isinstance(client, Awaited) else client
        self._left, self._moment, self._fault = number, moment, fault
        self.struck = False
        self.delayed: list[bytes] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._port, name)

    async def execute(self, machine: str, command: bytes) -> Any:
        if self._left == 0 and self._moment == "in flight":
            self.delayed.append(command)
        return await self._request(lambda: self._port.execute(machine, command))

    async def submit(self, machine: str, command: bytes, **named: Any) -> Any:
        if self._left == 0 and self._moment == "in flight":
            self.delayed.append(command)
        return await self._request(lambda: self._port.submit(machine, command, **named))

    async def read(self, *arguments: Any, **named: Any) -> Any:
        return await self._request(lambda: self._port.read(*arguments, **named))

    async def query(self, *arguments: Any) -> Any:
        return await self._request(lambda: self._port.query(*arguments))

    async def _request(self, send: Callable[[], Awaitable[Any]]) -> Any:
        self._left -= 1
        if self._left != -1:
            return await send()
        self.struck = True
        if self._moment == "applied":
            await send()
        await self._fault()
        raise AssertionError("the fault did not end the request")

    async def deliver(self) -> None:
        """Let the command that was in flight reach the cluster, after the cleanup."""
        for command in self.delayed:
            with suppress(paxos.CommandFailed):  # its lease has ended
                await self._port.execute("config", command)


# Each runs a call with a fault, and returns its result; None if the fault ended it.


async def trio_scope(call: Any) -> Any:
    async def fault() -> None:
        scope.cancel()
        await trio.sleep_forever()

    with trio.CancelScope() as scope:
        return await call(fault)
    return None


async def asyncio_timeout(call: Any) -> Any:
    async def fault() -> None:
        timeout.reschedule(0)
        await asyncio.Event().wait()

    with suppress(TimeoutError):
        async with asyncio.timeout(None) as timeout:
            return await call(fault)
    return None


async def asyncio_cancel(call: Any) -> Any:
    async def fault() -> None:
        task.cancel()
        await asyncio.Event().wait()

    task = asyncio.ensure_future(asyncio.wait_for(call(fault), 60))
    await asyncio.wait([task])
    return None if task.cancelled() else task.result()


async def ctrl_c(call: Any) -> Any:
    async def fault() -> None:
        raise KeyboardInterrupt

    with suppress(KeyboardInterrupt):
        return await call(fault)
    return None


async def unknown_outcome(call: Any) -> Any:
    async def fault() -> None:
        raise paxos.OutcomeUnknown("the connection was lost")

    with suppress(paxos.OutcomeUnknown):
        return await call(fault)
    return None


CANCELLATIONS = [
    ("trio", trio_scope),
    ("asyncio", asyncio_timeout),
    ("asyncio", asyncio_cancel),
    ("blocking", ctrl_c),
]


async def with_fault(client: Any, how: Any, number: int, moment: str, use: Any) -> tuple[Any, bool]:
    """Return the result of ``use``, and whether it made enough requests to trigger the fault."""
    made: list[FaultyClient] = []

    async def call(fault: Any) -> Any:
        made.append(FaultyClient(client, number, moment, fault))
        return await use(made[0])

    result = await how(call)
    await made[0].deliver()
    return result, made[0].struck


@pytest.mark.slow
@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.parametrize(("way", "how"), [*CANCELLATIONS, *((w, unknown_outcome) for w in FLAVORS)])
def test_interrupted_get_returns_the_item_or_leaves_it_at_the_head(
    way: str, how: Any, moment: str
) -> None:
    async def scenario(client: Any) -> None:
        queue = client.queue("q")
        for number in count():
            await queue.put({"first": number})
            await queue.put(b"second")
            got, struck = await with_fault(
                client, how, number, moment, lambda faulty: faulty.queue("q").get()
            )
            assert (got or await queue.get(wait=0)) == {"first": number}
            assert await queue.get(wait=0) == b"second"
            assert [entry.key for entry in await client.config.list()] == ["queue/q/@/tail"]
            if not struck:
                assert number > 4
                return

    FLAVORS[way](scenario)


async def hold(held: Any) -> None:
    async with held:
        pass


RECIPES = {
    "lock": lambda client: hold(client.lock("it", wait=0)),
    "election": lambda client: hold(client.elected("it", wait=0)),
    "semaphore": lambda client: hold(client.semaphore("it", 1, wait=0)),
    "barrier": lambda client: client.barrier("it", 1),
    "registry": lambda client: hold(client.registry("it").entry("here")),
    "lease": lambda client: hold(client.lease()),
}


@pytest.mark.slow
@pytest.mark.parametrize("recipe", RECIPES)
@pytest.mark.parametrize(("way", "how"), CANCELLATIONS)
def test_canceled_recipe_call_releases_its_resources(way: str, how: Any, recipe: str) -> None:
    async def scenario(client: Any) -> None:
        for moment in MOMENTS:
            for number in count():
                _, struck = await with_fault(client, how, number, moment, RECIPES[recipe])
                assert list(await client.config.list()) == []
                if not struck:
                    break

    FLAVORS[way](scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("way", "how"), CANCELLATIONS)
def test_canceled_take_keeps_the_item_queued_unless_its_with_block_ran(way: str, how: Any) -> None:
    async def scenario(client: Any) -> None:
        queue, worked = client.queue("q"), []

        async def work(faulty: Any) -> None:
            async with faulty.queue("q").take() as taken:
                worked.append(taken.value)

        for moment in MOMENTS:
            for number in count():
                worked.clear()
                await queue.put("it")
                _, struck = await with_fault(client, how, number, moment, work)
                with suppress(TimeoutError):
                    worked.append(await queue.get(wait=0))
                assert "it" in worked
                assert len(await client.config.list()) == 1  # the tail
                if not struck:
                    break

    FLAVORS[way](scenario)


@pytest.mark.parametrize(("way", "how"), CANCELLATIONS)
def test_canceled_put_and_add_are_applied_at_most_once(way: str, how: Any) -> None:
    async def both(faulty: Any) -> None:
        await faulty.queue("q").put("it")
        await faulty.counter("n").add()

    async def scenario(client: Any) -> None:
        for moment in MOMENTS:
            for number in range(3):
                await with_fault(client, how, number, moment, both)
        assert len(await client.config.list("queue/q/@/items/")) == 5
        assert await client.counter("n").get() == 2

    FLAVORS[way](scenario)


DELETE = 5
"""The number of the request with which an uncontended ``get`` deletes the item."""


@pytest.mark.parametrize("moment", ["unsent", "applied"])
def test_item_taken_by_another_consumer_is_not_requeued(moment: str) -> None:
    async def scenario(client: Any) -> None:
        queue, got = client.queue("q"), []

        async def fault() -> None:  # an outage that outlasts the lease
            await EdgeConfigClient(client).end(1)
            with suppress(TimeoutError):
                got.append(await queue.get(wait=0))
            raise paxos.OutcomeUnknown("the connection was lost")

        await queue.put("it")
        with pytest.raises(paxos.OutcomeUnknown):
            await Queue(FaultyClient(client, DELETE, moment, fault), "q").get()
        left = [entry.value for entry in await client.config.list("queue/q/@/items/")]
        assert (got, left) == ((["it"], []) if moment == "unsent" else ([], ["it"]))

    FLAVORS["trio"](scenario)


@pytest.mark.parametrize("number", [0, 1])
def test_requeue_with_unknown_outcome_is_retried_and_applied_once(number: int) -> None:
    async def scenario(client: Any) -> None:
        queue, got, sent = client.queue("q"), [], count()
        execute = client.execute

        async def flaky(machine: str, command: bytes) -> Any:
            answer = await execute(machine, command)
            if next(sent) == number:
                client.execute = execute
                with suppress(TimeoutError):
                    got.append(await queue.get(wait=0))
                raise paxos.OutcomeUnknown("the connection was lost")
            return answer

        async def fault() -> None:
            client.execute = flaky
            raise paxos.OutcomeUnknown("the connection was lost")

        await queue.put("it")
        with pytest.raises(paxos.OutcomeUnknown):
            await Queue(FaultyClient(client, DELETE, "applied", fault), "q").get()
        await client.end_leases()
        got += [entry.value for entry in await client.config.list("queue/q/@/items/")]
        assert got == ["it"]

    FLAVORS["trio"](scenario)


def test_canceling_the_client_together_with_get_loses_no_item() -> None:
    async def main() -> None:
        async with paxos.open_local(MACHINES, replicas=1) as other:

            async def call(fault: Any) -> None:
                async with running(
                    other.endpoints, other._get_transport, random.Random(1), timeout_s=10
                ) as client:
                    await Queue(FaultyClient(client, DELETE, "applied", fault), "q").get()

            await other.queue("q").put("it")
            await trio_scope(call)
            assert await other.queue("q").get(wait=0) == "it"

    trio.run(main)


@pytest.mark.parametrize("answered", [False, True])
def test_asyncio_cancellation_during_cross_thread_delivery_loses_no_item(answered: bool) -> None:
    async def scenario(client: Any) -> None:
        queue, note = client.queue("q"), client._queue_result
        await queue.put("it")
        answers = count()

        def noted(ended: Any, value: Any, error: Any) -> None:
            def cancel(*outcome: Any) -> None:
                if answered:  # the future has its result, and the task has not resumed
                    ended(*outcome)
                task.cancel()

            note(cancel if next(answers) == DELETE else ended, value, error)

        client._queue_result = noted
        task = asyncio.create_task(queue.get())
        await asyncio.wait([task])
        assert task.cancelled()
        assert await queue.get(wait=0) == "it"

    FLAVORS["asyncio"](scenario)


def test_sigint_while_the_delete_is_applied_loses_no_item() -> None:
    class Interrupting(MACHINES["config"]):  # type: ignore[misc,valid-type]
        def apply(self, command: bytes, at: paxos.Stamp) -> bytes:
            if command.count(b"/taken") == 2 and b"waiting" not in command:
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
            return bytes(super().apply(command, at))

    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with paxos.blocking.open_local({"config": Interrupting}, replicas=1) as client:
            client.queue("q").put("it")
            with pytest.raises(KeyboardInterrupt):
                client.queue("q").get()
            assert [entry.value for entry in client.config.list("queue/q/@/items/")] == ["it"]
    finally:
        signal.signal(signal.SIGINT, before)


@pytest.mark.parametrize("call", ["get", "acquire", "__enter__"])
def test_ctrl_c_just_after_the_coroutine_returned_undoes_the_call(
    call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = count()

    def interrupted(coroutine: Any) -> Any:
        result = run_sync(coroutine)
        if next(calls) == 0:
            raise KeyboardInterrupt
        return result

    with paxos.blocking.open_local(MACHINES, replicas=1) as client:
        client.queue("q").put("it")
        before = [entry.key for entry in client.config.list()]
        recipe = client.queue("q") if call == "get" else client.lock("it")
        monkeypatch.setattr("paxos.client.sync.wrappers.run_sync", interrupted)
        monkeypatch.setattr("paxos.client.sync.recipes.run_sync", interrupted)
        with pytest.raises(KeyboardInterrupt):
            getattr(recipe, call)()
        assert [entry.key for entry in client.config.list()] == before
