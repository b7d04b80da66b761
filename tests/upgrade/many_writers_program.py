"""Clients of any release that print each acknowledged key: ``TARGET PREFIX CLIENTS WRITES``.

Each client has its own session, so that its write can get its own slot. A key's value is the key.
"""

import sys

import trio

from paxos import service

try:
    from statemachines.edge_config.client import EdgeConfigClient
except ModuleNotFoundError:
    from statemachines.edge_config_client import EdgeConfigClient


async def write(target, prefix, writes):
    async with service.open_client(target, timeout=600) as client:
        for number in range(writes):
            key = f"{prefix}-{number:06}"
            await EdgeConfigClient(client).put(key, key.encode())
            print(key, flush=True)
            await trio.sleep(0.1)  # its pace: nobody waits for anything by it


async def main(target, prefix, clients, writes):
    async with trio.open_nursery() as nursery:
        for number in range(int(clients)):
            nursery.start_soon(write, target, f"{prefix}{number:02}", int(writes))


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
