"""Identification of a bug by exception type and location, independent of the input."""

from __future__ import annotations


def exception_site(error: BaseException) -> str:
    """Return the exception's type and the function that raised it."""
    tb = error.__traceback__
    while tb is not None and tb.tb_next is not None:
        tb = tb.tb_next
    location = "" if tb is None else f" in {tb.tb_frame.f_code.co_qualname}"
    return f"{type(error).__name__}{location}"
