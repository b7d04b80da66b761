"""The ``decimal`` context of the code that has opened a node in a background thread.

The thread itself keeps Python's default context, because slots below feature level 11 ran in that.
"""

from __future__ import annotations

from contextvars import ContextVar, copy_context
from decimal import Context, getcontext

OPENER_CONTEXT: ContextVar[Context | None] = ContextVar("opener_context", default=None)


def copy_decimal_context() -> Context:
    """Return a copy of the caller's context, without creating one for a caller that has none."""
    return copy_context().run(getcontext).copy()
