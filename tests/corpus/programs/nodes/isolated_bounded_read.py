"""A follower that is cut off just after some writes serves a read within its ``max_age``."""

from contextlib import AsyncExitStack
from dataclasses import dataclass

import trio
import trio.testing

import paxos
from paxos import typed
from transports.memory import MemoryNetwork


@dataclass
class App(typed.State):
    total: int = 0


@dataclass(frozen=True)
class Add(typed.Command[App, None]):
    def apply(self, state, at):
        state.total += 1


@dataclass(frozen=True)
class Total(typed.Query[App, int]):
    def answer(self, state):
        return state.total


async def main():
    cluster, network = paxos.memory_cluster(3, "n"), MemoryNetwork()
    async with AsyncExitStack() as stack:
        nodes = {}
        for number in (1, 2, 3):
            transport = network.transport(f"n-{number}")
            opening = paxos.open_node(
                cluster,
                number,
                machines={"app": lambda: typed.Machine(App, Add, Total)},
                transport_for=lambda _, transport=transport: transport,
            )
            nodes[number] = await stack.enter_async_context(opening)
        await trio.sleep(5)
        leader = nodes[await nodes[1].wait_leader()]
        follower = nodes[leader.id % 3 + 1]
        local = typed.Client(follower.client, "app")
        print(await local.read(Total(), max_age=60))
        await trio.sleep(2.03)
        for _ in range(20):
            await typed.Client(leader.client, "app").submit(Add())
        await trio.sleep(0.02)
        for other in {1, 2, 3} - {follower.id}:
            network.cut(f"n-{follower.id}", f"n-{other}")
        await trio.sleep(1)
        print(await local.read(Total(), max_age=60, timeout=2) <= 20)


trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.001))

# Wrong in: 1.0.0
# Output:
# 0
# True
