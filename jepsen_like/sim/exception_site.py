"""Identification of a bug by exception type and location, independent of the input."""

from __future__ import annotations


def raised_by(error: BaseException) -> str:
    """Return the exception's type and the function that raised it."""
    at = error.__traceback__
    while at is not None and at.tb_next is not None:
        at = at.tb_next
    place = "" if at is None else f" in {at.tb_frame.f_code.co_qualname}"
    return f"{type(error).__name__}{place}"
