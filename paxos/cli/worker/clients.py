"""``current_task().client`` under ``paxos worker``: one connection for each process.

The imports are lazy, because every child process loads this module, and most need no client.
"""

from __future__ import annotations

import threading
from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from paxos.client.bridge.facade import ClientFacade
    from paxos.client.task_clients import TaskClients

_open_lock = threading.Lock()


def process_client() -> ClientFacade:
    """Return a client that suits the caller: one for asyncio, or else a blocking one."""
    with _open_lock:
        clients = _open()
    return clients.get()


@cache
def _open() -> TaskClients:
    from paxos import blocking
    from paxos.client.task_clients import TaskClients

    client = blocking.open_client()  # see ``paxos.cli.worker.environment``
    return TaskClients(client._client_thread)
