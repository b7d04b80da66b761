"""A bridge from other threads to a trio client that the application's own trio run has opened."""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from typing import Self

import trio

from paxos.client.bridge.thread import ClientThread
from paxos.client.client import Client


class GuestBridge(ClientThread):
    """A ``ClientThread`` that starts no thread, and neither opens nor closes its client."""

    @classmethod
    @asynccontextmanager
    async def open(cls, client: Client) -> AsyncIterator[Self]:
        """Serve other threads during the block. Their later requests are refused."""
        self = cls(lambda: nullcontext(client))
        self._token, self._thread_id = trio.lowlevel.current_trio_token(), threading.get_ident()
        self.started.set_result(client)
        async with trio.open_nursery() as nursery:
            self._client, self._nursery = client, nursery
            try:
                yield self
            finally:
                self._nursery = None
                for call in self._running_calls:
                    call.cancel(client)
                self._finish(None)

    def _start(self) -> None:
        """Do nothing, because the client is already running."""
