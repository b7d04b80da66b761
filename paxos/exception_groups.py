"""Unwrapping of single-exception groups at the library's API boundary.

Trio nurseries wrap every exception in a group, which ``except StorageFailed`` would not catch. A
group that contains exactly one exception is therefore replaced by that exception.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def plain_errors() -> Iterator[None]:
    """Replace a group of exactly one error, however deeply nested, by that error."""
    try:
        yield
    except BaseExceptionGroup as group:
        errors = list(_leaves(group))
        if len(errors) > 1:
            raise
        error = errors[0]
        cause, context, hidden = error.__cause__, error.__context__, error.__suppress_context__
        try:
            raise error
        finally:
            # Re-raising must not make the group appear as the exception's context.
            error.__cause__, error.__context__ = cause, context
            error.__suppress_context__ = hidden


def _leaves(group: BaseExceptionGroup[BaseException]) -> Iterator[BaseException]:
    for error in group.exceptions:
        if isinstance(error, BaseExceptionGroup):
            yield from _leaves(error)
        else:
            yield error
