"""``current_task().client`` under ``paxos worker``: one connection for each process.

The imports are lazy, because every child process loads this module, and most need no client.
"""

from __future__ import annotations

import asyncio
import threading
from functools import cache, lru_cache
from typing import TYPE_CHECKING

from paxos.support.event_loops import in_asyncio

if TYPE_CHECKING:
    from paxos.client.aio.client import AsyncioClient
    from paxos.client.sync.client import Client

_open_lock = threading.Lock()


def process_client() -> AsyncioClient | Client:
    """Return a client that suits the caller: one for asyncio, or else a blocking one."""
    from paxos.client.sync.borrowed import BorrowedClient

    with _open_lock:
        client = _open()
    if in_asyncio():
        return _for_loop(client, asyncio.get_running_loop())
    return BorrowedClient(client._client_thread())


@cache
def _open() -> Client:
    from paxos import blocking

    return blocking.open_client()  # see ``paxos.cli.worker.environment``


@lru_cache(maxsize=1)
def _for_loop(client: Client, _loop: asyncio.AbstractEventLoop) -> AsyncioClient:
    from paxos.client.aio.client import AsyncioClient

    return AsyncioClient(client._client_thread())
