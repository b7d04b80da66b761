"""``current_task().client``: a client that suits the calling function, over a shared connection.

A worker of any client runs both blocking and async functions, so it needs both facades. They are
built on the trio client, which therefore cannot import them: ``paxos.connect`` gives it
``open_task_clients`` instead. The imports are lazy, because most programs run no task.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from paxos.support.event_loops import in_asyncio, in_trio

if TYPE_CHECKING:
    from paxos.client.aio.client import AsyncioClient
    from paxos.client.bridge.facade import ClientFacade
    from paxos.client.bridge.thread import ClientThread
    from paxos.client.client import Client


class TaskClients:
    """The asyncio and blocking clients that share the thread which ``get_thread`` returns."""

    def __init__(self, get_thread: Callable[[], ClientThread]) -> None:
        self._get_thread = get_thread
        self._last_asyncio_client: AsyncioClient | None = None

    def get(self) -> ClientFacade:
        """Return a client for the caller's asyncio loop, or else a blocking one."""
        if not in_asyncio():
            from paxos.client.sync.borrowed import BorrowedClient

            return BorrowedClient(self._get_thread())
        import asyncio

        from paxos.client.aio.client import AsyncioClient

        client = self._last_asyncio_client
        if client is None or client._loop is not asyncio.get_running_loop():
            client = self._last_asyncio_client = AsyncioClient(self._get_thread())
        return client


@asynccontextmanager
async def open_task_clients(owner: Client | ClientFacade) -> AsyncIterator[Callable[[], Any]]:
    """Yield the function that gives a task its client, for a worker of ``owner``.

    Enter this in the trio run of ``owner``'s connection.
    """
    from paxos.client.bridge.facade import ClientFacade
    from paxos.client.bridge.guest import GuestBridge

    if isinstance(owner, ClientFacade):
        yield TaskClients(owner._client_thread).get
        return
    async with GuestBridge.open(owner) as bridge:
        others = TaskClients(lambda: bridge)
        yield lambda: owner if in_trio() else others.get()
