"""Unwrapping of single-exception groups at the library's API boundary.

Trio nurseries wrap every exception in a group, which ``except StorageFailed`` would not catch. A
group that contains exactly one exception is therefore replaced by that exception. So is a group of
concurrent requests that all failed with the same configuration error.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from paxos.core.errors import ConfigurationInvalid


@contextmanager
def unwrap_groups() -> Iterator[None]:
    """Replace a group of one distinct error, however deeply nested, by that error."""
    try:
        yield
    except BaseExceptionGroup as group:
        error, *others = _leaf_exceptions(group)
        if not all(_is_duplicate(other, error) for other in others):
            raise
        cause = error.__cause__
        context = error.__context__
        suppress_context = error.__suppress_context__
        try:
            raise error
        finally:
            # Re-raising must not make the group appear as the exception's context.
            error.__cause__, error.__context__ = cause, context
            error.__suppress_context__ = suppress_context


def _is_duplicate(other: BaseException, error: BaseException) -> bool:
    return isinstance(error, ConfigurationInvalid) and repr(other) == repr(error)


def _leaf_exceptions(group: BaseExceptionGroup[BaseException]) -> Iterator[BaseException]:
    for error in group.exceptions:
        if isinstance(error, BaseExceptionGroup):
            yield from _leaf_exceptions(error)
        else:
            yield error
