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

    A second call replaces the first. For ``paxos worker``, call it in the tasks' module. The spans
    are:

    - ``Deposit bank``, the request's class and the state machine, for a typed client's ``submit``,
      ``read`` and ``send`` with all their retries, and ``BATCH submit bank`` for ``submit_many``.
    - ``submit config``, ``read config``, ``BATCH read config`` and ``read_barrier`` for other calls
      that wait, but only under a span of yours. So lease renewals and polls start no traces.
    - ``process send_receipt`` for each attempt of a task. It starts a new trace, with a link to the
      span that submitted the task.

    Watches have no span, and neither has a replica's work. Client spans have ``db.system.name``
    (``multipaxos``), ``db.operation.name``, ``db.collection.name`` (the state machine),
    ``db.namespace`` (the cluster ID) and ``db.operation.batch.size``. Task spans follow the
    conventions for messaging, and add ``multipaxos.task.attempt``.

    Spans have no field, key, result, task ID or error text. After an exception, which includes a
    rejection, a span has the status ``ERROR``, and the class name in ``error.type``. Your web
    framework's own spans may still record the text.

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
