"""OpenTelemetry spans for submits, reads and task runs. This needs the extra ``tracing``.

Example::

    paxos.tracing.instrument()  # once per process, where the program sets up OpenTelemetry
"""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from opentelemetry.trace import TracerProvider

__all__ = ["instrument", "uninstrument"]

_installed = ExitStack()


def instrument(tracer_provider: TracerProvider | None = None) -> None:
    """Emit spans from all clients and task workers of this process, also from open ones.

    Spans have the names of state machines, requests, tasks and error classes, but no values. A
    second call replaces the first.

    Args:
        tracer_provider: Creates the spans. None uses the global provider, which may be set later.

    Raises:
        ImportError: ``opentelemetry-api`` is not installed.
    """
    try:
        from opentelemetry import trace
    except ImportError as error:
        raise ImportError(
            "tracing needs the package opentelemetry-api: pip install 'multipaxos[tracing]'"
        ) from error
    from paxos.tracing.spans import install

    tracer = trace.get_tracer("paxos", tracer_provider=tracer_provider)
    uninstrument()
    install(tracer, _installed)


def uninstrument() -> None:
    """Undo ``instrument``, if it was called."""
    _installed.close()
