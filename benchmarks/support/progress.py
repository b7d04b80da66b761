"""Reports progress on standard error, because standard output is for results."""

from __future__ import annotations

import sys


def log_progress(text: str) -> None:
    """Print a line to standard error."""
    print(text, file=sys.stderr, flush=True)
