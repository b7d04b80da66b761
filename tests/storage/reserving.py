"""Reserves log space in a background thread, as a node does while it writes."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from paxos.storage.base import Storage, StorageError


@contextmanager
def reserving(storage: Storage) -> Iterator[None]:
    """Reserve space continuously inside the context, and assert that no call failed."""
    done = threading.Event()
    failures: list[StorageError] = []

    def reserve() -> None:
        try:
            while not done.is_set():
                storage.reserve()
        except StorageError as failure:
            failures.append(failure)

    thread = threading.Thread(target=reserve)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
    assert failures == []
