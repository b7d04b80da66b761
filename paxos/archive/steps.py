"""Generators that yield their blocking calls, so that the caller decides how those run.

A node runs each call in a thread. A simulator runs it in place, and can interleave other nodes or
crash between any two calls.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import Any, TypeVar

T = TypeVar("T")

Steps = Generator[Callable[[], Any], Any, T]
"""Yields calls, receives the result or exception of each, and returns a ``T``."""


def call[T](function: Callable[..., T], *arguments: object) -> Steps[T]:
    """Have the caller run a blocking function. ``yield from`` gives its result."""
    result: T = yield partial(function, *arguments)
    return result


def run[T](steps: Steps[T]) -> T:
    """Run all steps in this thread."""
    resume: Callable[[], Callable[[], Any]] = partial(steps.send, None)
    while True:
        try:
            function = resume()
        except StopIteration as end:
            result: T = end.value
            return result
        try:
            resume = partial(steps.send, function())
        except Exception as error:  # noqa: BLE001 - the generator handles or raises it
            resume = partial(steps.throw, error)
