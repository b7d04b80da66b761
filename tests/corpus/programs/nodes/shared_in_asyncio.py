"""An asyncio server shares its replica."""

import asyncio

import paxos


async def main():
    async with paxos.open_node(data="data", shared=True) as node:
        visits = node.client.counter("visits")
        print(sorted(await asyncio.gather(visits.add(), visits.add())))


asyncio.run(main())

# Wrong in: 0.8.0 0.9.0
# Output:
# [1, 2]
