"""A client that writes continuously in a background thread."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import trio

import paxos as library
from paxos.cluster import ClusterFile
from paxos.cluster.credentials import transports_of
from paxos.support.exception_groups import unwrap_groups
from tests.waiting import wait_until


class Writer:
    """Writes continuously. The first failed write stops it and fails the test."""

    def __init__(self, file: ClusterFile) -> None:
        self._file = file
        self.written = 0
        self.trouble = ""
        self.is_told_to_stop = False

    def run(self) -> None:
        try:
            trio.run(self._write)
        except Exception as error:  # noqa: BLE001 - whatever ends it fails the test
            self.trouble = f"{type(error).__name__}: {error}"

    async def _write(self) -> None:
        way = {} if self._file.tls is None else {"transport_for": transports_of(self._file)}
        with unwrap_groups():
            async with library.open_client(self._file, timeout=60, **way) as client:
                while not self.is_told_to_stop:
                    await client.config.put("count", self.written + 1)
                    self.written += 1

    def assert_progress(self) -> None:
        """Wait until it has written more."""
        before = self.written
        wait_until(lambda: bool(self.trouble) or self.written > before + 5, "it writes on")
        assert not self.trouble


@contextmanager
def writing(file: ClusterFile) -> Iterator[Writer]:
    writer = Writer(file)
    thread = threading.Thread(target=writer.run)
    thread.start()
    try:
        yield writer
    finally:
        writer.is_told_to_stop = True
        thread.join()
    assert not writer.trouble
