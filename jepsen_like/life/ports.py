"""A block of loopback ports that no other life-cycle run uses.

A port looks free while its host is down, and sites keep dialing hosts that are long gone. So runs
that work side by side cannot choose single ports. Each locks a block by listening on its first.
"""

from __future__ import annotations

import socket

BLOCKS = range(10_000, 20_000, 500)
"""The first port of each block. Other tests use ports from 20,000."""


class PortBlock:
    """The ports of one life, by the name of their listener."""

    def __init__(self) -> None:
        for first in BLOCKS:
            if lock := _listen(first):
                break
        else:
            raise OSError(f"all {len(BLOCKS)} blocks of ports are in use; start fewer runs at once")
        self._lock = lock
        self._unused = iter(range(first + 1, first + BLOCKS.step))
        self._ports: dict[str, int] = {}

    def port(self, name: str) -> int:
        """Return the port for a name, which never changes."""
        while name not in self._ports:
            if (port := next(self._unused, None)) is None:
                raise OSError(f"this life has used its {BLOCKS.step} ports; choose a shorter time")
            if probe := _listen(port):
                probe.close()
                self._ports[name] = port
        return self._ports[name]

    def close(self) -> None:
        """Unlock the block."""
        self._lock.close()


def _listen(port: int) -> socket.socket | None:
    try:
        return socket.create_server(("127.0.0.1", port))
    except OSError:
        return None
