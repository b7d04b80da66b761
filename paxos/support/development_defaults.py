"""The default directory and URL of development mode, and its switch. Clients need them too."""

from __future__ import annotations

import os

DATA = "dev-data"
URL = "tcp://127.0.0.1:7101"  # not 7001, which may be a real cluster or a port forwarded to one

CLEARABLE_VARIABLES = (
    "PAXOS_ARCHIVE",
    "PAXOS_CLUSTER",
    "PAXOS_HTTP",
    "PAXOS_LISTEN",
    "PAXOS_RESTORE",
    "PAXOS_SECRET",
    "PAXOS_SECRET_FILE",
    "PAXOS_TLS_CA",
    "PAXOS_TLS_CERT",
    "PAXOS_TLS_KEY",
    "PAXOS_TLS_NAMES",
    "PAXOS_TLS_REVOKED",
)
"""With ``PAXOS_DEV``, these may be empty, which keeps ``load_dotenv()`` from setting them."""

TRUE_VALUES = ("1", "true", "yes", "on")


def is_switched_on() -> bool:
    """Return whether ``PAXOS_DEV`` is on."""
    return os.environ.get("PAXOS_DEV", "").strip().lower() in TRUE_VALUES


def is_test_node() -> bool:
    """Return whether the variables describe a development node on a socket, as ``paxos_node``'s."""
    return is_switched_on() and os.environ.get("PAXOS_URL", "").startswith("unix://")


def default_urls() -> list[str]:
    """Return the URLs for a client whose environment names no cluster."""
    return [URL] if is_switched_on() else []
