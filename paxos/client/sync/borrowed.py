"""A blocking client over the thread of another client, for ``current_task().client``."""

from __future__ import annotations

from paxos.client.bridge.thread import ClientThread
from paxos.client.sync.client import Client
from paxos.support import simulation


class BorrowedClient(Client):
    """A blocking client that shares another's connection, and stays open for as long."""

    def __init__(self, thread: ClientThread) -> None:
        simulation.refuse("a blocking client", "make the task an async function")
        self._threads = {thread.pid: thread}
        self._closed = self._reopen_after_fork = False

    def close(self) -> None:
        """Do nothing, because the connection has another owner."""
