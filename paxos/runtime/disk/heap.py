"""Returning freed memory to the operating system."""

from __future__ import annotations

import ctypes
import sys

from paxos.support.platforms import check_operating_system

if sys.platform == "win32":  # this is the first of a node's imports that would fail there
    check_operating_system()
_malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)


def trim_heap() -> None:
    """Release the free pages of glibc's heap, which keeps the peak size of the log. Blocking."""
    if _malloc_trim is not None:
        _malloc_trim(ctypes.c_size_t(0))
