"""An import fails in its second transaction, and resumes at the last count of ``progress``."""

import asyncio

import paxos
from statemachines.edge_config.client import EdgeConfigClient, Put


def settings(lease):
    """Only the settings of site 2 are temporary."""
    return [
        Put(f"site-{site}/cam-{number:03}/fps", b"30", lease=lease if site == 2 else 0)
        for site in (1, 2, 3)
        for number in range(128)
    ]


async def main():
    async with paxos.open_local() as client:
        store = EdgeConfigClient(client)
        ended = (await store.grant(60)).lease
        await store.end(ended)
        counts = [0]
        try:
            await store.import_entries(settings(ended), counts.append)
        except paxos.CommandFailed:
            print("the lease has ended")
            entries = settings((await store.grant(60)).lease)
            await store.import_entries(entries[counts[-1] :])
        print(len([item async for item in store.items("site-")]), "keys")


asyncio.run(main())

# Wrong in: 1.0.0
# Output:
# the lease has ended
# 384 keys
