"""The version of the installed package."""

from __future__ import annotations

from functools import cache
from importlib import metadata

DISTRIBUTION = "multipaxos"


@cache
def version() -> str:
    """Return the version of this library, or "unknown" if it is not installed."""
    try:
        return metadata.version(DISTRIBUTION)
    except metadata.PackageNotFoundError:
        return "unknown"
