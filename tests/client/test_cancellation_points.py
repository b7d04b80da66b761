"""Each client call is cancelled at each of its await points, as counted by trio's scheduler.

The caller's step is not the only thing that varies: the cancellation arrives before step 1, 2, 3
and so on of *any* task in the process, including those of the client and the replica.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import count

import pytest
import trio

import paxos
from statemachines.edge_config.machine import EdgeConfig
from tests.client.flavors import Counter


class CancelAtStep(trio.abc.Instrument):
    def __init__(self, step):
        self.left, self.scope = step, trio.CancelScope()

    def after_task_step(self, task):
        self.left -= 1
        if self.left == 0:
            self.scope.cancel()


async def hold(held):
    async with held:
        await trio.lowlevel.checkpoint()


async def leased_key(client, effects):
    async with client.lease() as lease:
        await client.config.put("held", 1, lease=lease)


async def get_item(client, effects):
    effects.append(await client.queue("q").get())


async def take_item(client, effects):
    async with client.queue("q").take() as taken:
        effects.append(taken.value)


async def watch(client, effects):
    async for _ in client.config.watch("queue/", after=0):
        return


HOLD_NOTHING = {
    "lock": lambda client, _: hold(client.lock("it")),
    "election": lambda client, _: hold(client.elected("it")),
    "semaphore": lambda client, _: hold(client.semaphore("it", 1)),
    "barrier": lambda client, _: client.barrier("it", 1),
    "registry": lambda client, _: hold(client.registry("it").entry("here")),
    "leased key": leased_key,
    "get": lambda client, _: client.config.get("key"),
    "list": lambda client, _: client.config.list(),
    "watch": watch,
    "read barrier": lambda client, _: client.read_barrier(),
    "read_many": lambda client, _: client.read_many("counter", [b""] * 3),
}
COMMANDS = {
    "submit": (1, lambda client, _: client.submit("counter", b"")),
    "submit_many": (3, lambda client, _: client.submit_many("counter", [b""] * 3)),
}
CONSUMERS = {"queue get": get_item, "queue take": take_item}


async def cancel_at(step, call, client, effects):
    """Return whether the call ended before the cancellation."""
    instrument = CancelAtStep(step)
    trio.lowlevel.add_instrument(instrument)
    try:
        with instrument.scope:
            await call(client, effects)
    finally:
        trio.lowlevel.remove_instrument(instrument)
    return not instrument.scope.cancel_called


def at_every_step(call, check):
    """Run ``check`` after each cancellation. The queue has one item at the start of each call."""

    async def scenario():
        machines = {"counter": Counter, "config": EdgeConfig}
        async with paxos.open_local(machines, replicas=1) as client:
            await client.queue("q").put("it")
            for step in count(1):
                effects = []
                is_done = await cancel_at(step, call, client, effects)
                await check(client, effects, is_done)
                if is_done:
                    assert step > 3
                    return

    trio.run(scenario)


async def keys_outside_the_queue(client):
    return [each.key for each in await client.config.list() if not each.key.startswith("queue/")]


@pytest.mark.parametrize("name", HOLD_NOTHING)
def test_canceled_call_leaks_no_keys(name):
    async def check(client, effects, is_done):
        assert await keys_outside_the_queue(client) == []

    at_every_step(HOLD_NOTHING[name], check)


@pytest.mark.parametrize("name", COMMANDS)
def test_canceled_command_is_applied_at_most_once(name):
    commands, call = COMMANDS[name]
    before = 0

    async def check(client, effects, is_done):
        nonlocal before
        now = int((await client.submit("counter", b"")).data)
        assert now - 1 - before in ([commands] if is_done else range(commands + 1))
        before = now

    at_every_step(call, check)


@pytest.mark.slow
@pytest.mark.parametrize("name", CONSUMERS)
def test_canceled_consumer_loses_no_item(name):
    async def check(client, effects, is_done):
        with suppress(TimeoutError):
            effects.append(await client.queue("q").get(wait=0))
        # ``take`` delivers at least once: an item whose block was cancelled is delivered again.
        assert effects in ([["it"], ["it", "it"]] if name == "queue take" else [["it"]])
        assert len(await client.config.list()) == 1  # the queue's tail
        await client.queue("q").put("it")

    at_every_step(CONSUMERS[name], check)
