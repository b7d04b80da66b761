"""The default directory and URL of development mode, and its switch. Clients need them too."""

from __future__ import annotations

import os

DATA = "dev-data"
URL = "tcp://127.0.0.1:7101"  # not 7001, which may be a real cluster or a port forwarded to one

TRUE_VALUES = ("1", "true", "yes", "on")


def default_urls() -> list[str]:
    """Return the URLs for a client whose environment names no cluster."""
    return [URL] if os.environ.get("PAXOS_DEV", "").strip().lower() in TRUE_VALUES else []
