"""The link under test, and the plain TCP copy that shows what it can carry."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from benchmarks.peers.network import Network
from benchmarks.support.children import HOST, ClusterFailed
from benchmarks.support.progress import log_progress

TIMEOUT_S = 300.0
"""Only guards against a hang."""


class Link:
    """One round-trip time, and the seconds that each transfer took with it."""

    def __init__(self, network: Network, round_trip_ms: int) -> None:
        self._network = network
        self._round_trip_ms = round_trip_ms
        self.seconds: dict[str, list[float]] = {}

    @contextmanager
    def timing(self, row: str) -> Iterator[None]:
        """Time the body. Only its packets cross the link, so that preparations are fast."""
        with self._network.delayed(self._round_trip_ms // 2):
            began = time.monotonic()
            yield
            self.seconds[row] = [round(time.monotonic() - began, 2)]
        log_progress(f"{self._round_trip_ms} ms, {row}: {self.seconds[row][0]} s")


def copy_over_tcp(size: int) -> None:
    """Download ``size`` bytes on a new connection."""

    def send() -> None:
        with listener.accept()[0] as connection:
            connection.sendall(bytes(size))

    with socket.create_server((HOST, 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(TIMEOUT_S)
        sent = pool.submit(send)
        with socket.create_connection(listener.getsockname(), TIMEOUT_S) as receiver:
            received = sum(map(len, iter(lambda: receiver.recv(1 << 20), b"")))
        sent.result()
    if received != size:
        raise ClusterFailed(f"the copy has {received} of {size} bytes")
