"""Real nodes on virtual time, whose links have a bandwidth and deliver only whole frames."""

import math
import random
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import pairwise

import trio

import paxos
from paxos import service
from paxos.storage.memory import MemoryStorage
from transports.memory import MemoryNetwork


class ShapedCluster(MemoryNetwork):
    """Three nodes. ``bytes_per_s(source, target)`` limits the links between them; 0 cuts one."""

    def __init__(self, nursery):
        super().__init__()
        self.nursery = nursery
        self.config = service.memory_cluster(3, "n")
        self.nodes = {}
        self.directions = []  # of the connections between nodes
        self.bytes_per_s = lambda source, target: math.inf
        self.delay_s = lambda source, target: 0.0

    def connect(self, name, dialler, *arguments):
        channel = super().connect(name, dialler, *arguments)
        if dialler != "client":
            self._shape(channel, channel._outgoing, (dialler, name))
            self._shape(channel, channel._incoming, (name, dialler))
        return channel

    def _shape(self, channel, direction, link):
        (queue, queued), deliver = trio.open_memory_channel(math.inf), direction.put

        async def transmit():
            async for due_at, frames in queued:
                if due_at > trio.current_time():
                    await trio.sleep_until(due_at)
                for frame in frames:
                    rate = self.bytes_per_s(*link)
                    await trio.sleep(len(frame) / rate if rate else math.inf)
                    if not channel.closed:
                        deliver([frame])

        def put(frames):
            queue.send_nowait((trio.current_time() + self.delay_s(*link), frames))

        direction.put = put
        self.directions.append(direction)
        self.nursery.start_soon(transmit)

    def open_client(self):
        return service.open_client(self.config, transport_for=lambda _: self.transport("client"))

    @property
    def leaders(self):
        return [name for name, node in self.nodes.items() if node.is_leader]

    @property
    def ballot(self):
        return max(node.replica.acceptor.promised for node in self.nodes.values())


@asynccontextmanager
async def open_shaped_cluster():
    async with trio.open_nursery() as nursery:
        cluster = ShapedCluster(nursery)
        async with AsyncExitStack() as stack:
            for number in cluster.config.urls:
                name = f"n-{number}"
                node = paxos.open_node(
                    cluster.config,
                    number,
                    machines={},
                    builtins=True,
                    storage=MemoryStorage(cluster.config.identity(number)),
                    rng=random.Random(number),
                    transport_for=lambda _, name=name: cluster.transport(name),
                    wall_clock_us=lambda: int(1.7e15 + trio.current_time() * 1e6),
                )
                cluster.nodes[name] = await stack.enter_async_context(node)
            await trio.sleep(2)
            yield cluster
        nursery.cancel_scope.cancel()


async def longest_write_pause(client, seconds):
    """Send small writes for a time, and return the longest interval without a completed one."""
    times = [trio.current_time()]
    with trio.move_on_after(seconds):
        while True:
            await client.config.put("small", 1)
            times.append(trio.current_time())
            await trio.sleep(0.2)
    return max(end - start for start, end in pairwise([*times, trio.current_time()]))
