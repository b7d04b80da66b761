"""Holds 2,000 misbehaving connections to a local port, for ``benchmarks.connection_flood``.

A third stay idle, a third stall in the TLS handshake, and a third send garbage. Closed connections
are reopened, at up to 500 per second. It prints a line once all have connected, and exits after
``--duration`` seconds.
"""

from __future__ import annotations

import argparse
import os
import resource
import selectors
import socket
import ssl
import sys
import time
from collections import deque
from collections.abc import Sequence

HOST = "127.0.0.1"
SOURCE_HOST = "127.0.0.2"
"""A source address that no other client uses. Linux routes all of 127.* to loopback."""

CONNECTIONS = 2_000
IP_BIND_ADDRESS_NO_PORT = 24
OPENED_PER_S = 500
"""How many connections are opened in a second."""


def client_hello() -> bytes:
    """Return a TLS ClientHello. A node responds, and waits for the rest of the handshake."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    outgoing = ssl.MemoryBIO()
    try:
        context.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    except ssl.SSLWantReadError:
        pass  # expected: there is no server
    return outgoing.read()


class Flood:
    """Keeps connections open, each of one kind."""

    def __init__(self, port: int, connections: int) -> None:
        self._address = (HOST, port)
        self._payloads = (b"", client_hello(), os.urandom(4_000))
        self._selector = selectors.DefaultSelector()
        self._closed = deque(range(connections))
        self.opened = 0

    def run(self, until: float) -> None:
        """Run until the given monotonic time."""
        count = len(self._closed)
        due = time.monotonic()
        while (now := time.monotonic()) < until:
            while self._closed and due < now:
                self._open(self._closed.popleft())
                due += 1 / OPENED_PER_S
            if self.opened >= count:
                print("all have been open", flush=True)
                count = sys.maxsize
            for key, events in self._selector.select(0.02):
                self._handle(key, events)

    def _open(self, number: int) -> None:
        sock = socket.socket()
        sock.setblocking(False)
        # Without a port: so it is chosen late, and connections to several servers may share it.
        sock.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        sock.bind((SOURCE_HOST, 0))
        sock.connect_ex(self._address)
        self._selector.register(sock, selectors.EVENT_WRITE, number)

    def _handle(self, key: selectors.SelectorKey, events: int) -> None:
        sock: socket.socket = key.fileobj
        try:
            if events & selectors.EVENT_WRITE:
                self.opened += 1
                sock.send(self._payloads[key.data % len(self._payloads)])
                self._selector.modify(sock, selectors.EVENT_READ, key.data)
                return
            if sock.recv(65_536):
                return
        except OSError:
            pass  # closed as well
        self._selector.unregister(sock)
        sock.close()
        self._closed.append(key.data)


def main(arguments: Sequence[str] | None = None) -> None:
    """Hold the connections for the given duration."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("port", type=int)
    parser.add_argument("--connections", type=int, default=CONNECTIONS)
    parser.add_argument("--duration", type=float, default=60.0)
    options = parser.parse_args(arguments)
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    flood = Flood(options.port, options.connections)
    flood.run(time.monotonic() + options.duration)
    print(f"{flood.opened} connections opened")


if __name__ == "__main__":
    main()
