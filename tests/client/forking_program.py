"""A program that forks with clients open, and forgets to close one: run by a test, as a process."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from typing import Any

import paxos
import paxos.blocking
from tests.client.flavors import MACHINES


def in_child(act: Callable[[], object], *, in_loop: bool = False) -> None:
    """Fork, print the result of ``act`` in the child, and wait for it to exit with 0."""
    child = os.fork()
    if not child:
        try:
            print(act(), flush=True)
        except RuntimeError as error:
            print("RuntimeError:", error, flush=True)
        if in_loop:
            os._exit(0)  # a copied event loop cannot be left in any other way
        sys.exit()  # runs the exit handlers
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


def write(client: Any) -> int:
    os.chdir("/")  # as daemons do: the cluster file was named relative to another place
    revision: int = client.config.put("site-7/fps", 25).revision
    return revision


async def in_asyncio(config: str) -> None:
    async with paxos.open_client(config) as client:
        print((await client.config.put("site-7/fps", 25)).revision, flush=True)
        coroutine = client.read_barrier()
        in_child(lambda: coroutine.send(None), in_loop=True)
        print((await client.config.put("site-7/fps", 25)).revision, flush=True)
        coroutine.close()


def main(config: str) -> None:
    asyncio.run(in_asyncio(config))
    with paxos.blocking.open_local(MACHINES, replicas=1) as local:
        in_child(lambda: local.submit("counter", b"x"))
    forgotten = paxos.blocking.open_client(config)
    print(write(forgotten), flush=True)
    in_child(lambda: write(forgotten))
    print(write(forgotten), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
