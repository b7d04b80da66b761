"""``PAXOS_PLAINTEXT``, the explicit choice to serve other machines without authentication."""

from __future__ import annotations

import os

from paxos.support.development_defaults import TRUE_VALUES

PLAINTEXT_VARIABLE = "PAXOS_PLAINTEXT"

SECRET_COMMAND = "openssl rand -hex 32"  # noqa: S105 - not a secret
"""The shell command that prints a new secret."""


def is_plaintext_allowed() -> bool:
    """Return whether the variable is on. A value that is not understood leaves it off."""
    return os.environ.get(PLAINTEXT_VARIABLE, "").strip().lower() in TRUE_VALUES
