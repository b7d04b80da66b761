"""What was raised, and where: a bug is known by that, whatever it was given."""

from __future__ import annotations


def raised_by(error: BaseException) -> str:
    """Return the type of what was raised, and the function that raised it."""
    at = error.__traceback__
    while at is not None and at.tb_next is not None:
        at = at.tb_next
    place = "" if at is None else f" in {at.tb_frame.f_code.co_qualname}"
    return f"{type(error).__name__}{place}"
