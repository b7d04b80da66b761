"""Clear errors for programs that mix up the async and the blocking entry points."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import wraps
from typing import Any, NoReturn

from paxos.support.refusals import ShortRefusals

_entered_contexts: set[object] = set()
"""A startup hook may enter a context and drop it. Collecting its generator would stop the node."""


def async_entry_point[**P, T](
    function: Callable[P, AsyncIterator[T]],
) -> Callable[P, AbstractAsyncContextManager[T, None]]:
    """Like ``asynccontextmanager``, but any use other than ``async with`` names the right call."""
    context_factory = asynccontextmanager(function)

    @wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> _AsyncOnlyContext[T]:
        return _AsyncOnlyContext(context_factory(*args, **kwargs), function.__name__)

    return call


class _AsyncOnlyContext[T]:
    def __init__(self, context_manager: AbstractAsyncContextManager[T], name: str) -> None:
        self._context_manager = context_manager
        self._usage_hint = (
            f"paxos.{name}() is an async context manager: use `async with paxos.{name}(...)`, or"
            f" `with paxos.blocking.{name}(...)` in code without an event loop"
        )

    async def __aenter__(self) -> T:
        with ShortRefusals():
            value = await self._context_manager.__aenter__()
        _entered_contexts.add(self)
        return value

    def __aexit__(self, *error: Any) -> Any:
        _entered_contexts.discard(self)
        return self._context_manager.__aexit__(*error)

    def __enter__(self, *_: object) -> NoReturn:
        raise TypeError(self._usage_hint)

    __exit__ = __await__ = __enter__

    def __call__(self, function: Callable[..., Any]) -> Any:
        """Decorate an async function, as the result of ``asynccontextmanager`` does."""
        return self._context_manager(function)  # type: ignore[operator]

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"no attribute {name!r}: {self._usage_hint}")


def reject_async_with(self: Any, *_: object) -> NoReturn:
    """Close a blocking client or node, and raise. Use this as its ``__aenter__``."""
    self.close()
    raise TypeError(
        "paxos.blocking is for code without an event loop: use a plain `with`, or `async with"
        " paxos.open_client(...)`, `paxos.open_node(...)` or `paxos.open_local(...)`"
    )
