"""The mapping of a page's ports, 7001 to 7009, to free ones, so that pages can run concurrently."""

from __future__ import annotations

import re

from paxos.testing.processes import free_base_port

SHOWN_PORT = 7001
PORTS = 9


class Ports:
    """A range of free ports that stands in for those that a page shows."""

    def __init__(self) -> None:
        self._base = free_base_port(PORTS)

    def to_free(self, text: str) -> str:
        """Return a command or program of the page as it must be run."""
        moved = re.sub(r"\b700([1-9])\b", lambda port: str(self._base + int(port[1]) - 1), text)
        return re.sub(
            r"\bpaxos init\b(?!.*--base-port)", f"paxos init --base-port {self._base}", moved
        )

    def to_shown(self, text: str) -> str:
        """Return output as the page shows it."""
        for offset in range(PORTS):
            text = text.replace(str(self._base + offset), str(SHOWN_PORT + offset))
        return text
