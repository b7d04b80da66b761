"""Returning freed memory to the operating system."""

from __future__ import annotations

import ctypes

from paxos.platforms import check_operating_system

check_operating_system()  # this is the first import of every node that would fail on Windows
_malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)


def trim_heap() -> None:
    """Release the free pages of glibc's heap, which keeps the peak size of the log. Blocking."""
    if _malloc_trim is not None:
        _malloc_trim(ctypes.c_size_t(0))
