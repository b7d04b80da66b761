"""A watch continues from a listing."""

import trio

import paxos


async def main():
    async with paxos.open_local() as client:
        site = await client.config.list("site/")
        await client.config.put("site/fps", 25)
        async for change in client.config.watch("site/", after=site.revision):
            print(change.key, change.value)
            break


trio.run(main)

# Output:
# site/fps 25
