"""An async task succeeds at its second attempt."""

import asyncio

import paxos
from paxos.tasks import current_task, task


@task(attempts=3, backoff=0.01)
async def flaky() -> int:
    if current_task().attempt == 1:
        raise ConnectionError
    return current_task().attempt


async def main():
    async with paxos.open_local() as client, client.tasks.worker(flaky):
        handle = await client.tasks.submit(flaky)
        print(await handle.result())


asyncio.run(main())

# Output:
# 2
