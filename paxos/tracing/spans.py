"""The wrappers that put a span around each client call and task run.

They replace the clients' methods, as OpenTelemetry's instrumentations of other libraries do, so a
program without tracing executes no check for it. State machines are not wrapped: every replica runs
a command, and runs it again in a replay.

Attributes follow the semantic conventions for database clients and for messaging. An exception's
text can hold a value, so a span gets only its class name.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Sized
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial, wraps
from typing import Any

from opentelemetry import context, trace
from opentelemetry.trace import Link, Span, SpanKind, StatusCode, Tracer
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from trio.lowlevel import current_task, in_trio_task

from paxos.client.aio.client import AsyncioClient
from paxos.client.client import Client as TrioClient
from paxos.client.sync.client import Client as BlockingClient
from paxos.client.sync.wrappers import AsyncAdapter
from paxos.core.client.events import Failed, Refused, Unknown
from paxos.error_texts import public_class
from paxos.tasks import attempt
from paxos.tasks.details import split_traceparent
from paxos.tasks.worker import EmbeddedWorker
from statemachines import typed
from statemachines.worker.handlers import Job, TaskDeferred

SYSTEM_NAME = "multipaxos"

_OPERATIONS = {
    "submit": "submit",
    "execute": "submit",
    "execute_or_undo": "submit",
    "submit_many": "BATCH submit",
    "_execute_batch": "BATCH submit",
    "read": "read",
    "read_many": "BATCH read",
    "read_barrier": "read_barrier",
}
"""The traced methods of the untyped clients, and their operation names."""

_CALL_SPAN = context.create_key("paxos call")

_PROPAGATOR = TraceContextTextMapPropagator()

_SpanContext = AbstractContextManager[Span | None]
_Opener = Callable[..., _SpanContext]
"""Takes a client and the first two arguments of its method."""


def install(tracer: Tracer, undo: ExitStack) -> None:
    """Wrap the clients and task runs until ``undo`` is closed."""

    def replace(owner: object, name: str, value: object) -> None:
        undo.callback(setattr, owner, name, vars(owner)[name])
        setattr(owner, name, value)

    for cls in (typed.Client, typed.BlockingClient):
        for name in ("submit", "submit_many", "send", "read"):
            replace(cls, name, _wrap(vars(cls)[name], partial(_open_typed_call, tracer, name)))
    for flavor in (TrioClient, AsyncioClient, BlockingClient):
        for name in filter(vars(flavor).__contains__, _OPERATIONS):
            opener = partial(_open_untyped_call, tracer, _OPERATIONS[name])
            replace(flavor, name, _wrap(vars(flavor)[name], opener))
    opener = partial(_open_untyped_call, tracer, "submit")  # this bypasses the blocking client
    replace(AsyncAdapter, "execute_or_undo", _wrap(AsyncAdapter.execute_or_undo, opener))
    replace(attempt, "observe_run", partial(_open_task_run, tracer))
    replace(attempt, "current_traceparent", _current_traceparent)
    replace(EmbeddedWorker, "_run", _without_parent(EmbeddedWorker._run))


def _without_parent(method: Callable[..., Any]) -> Callable[..., Any]:
    """Keep a worker's polls out of the trace in which it was started."""

    @wraps(method)
    async def call(*args: Any) -> Any:
        token = context.attach(context.Context())
        try:
            return await method(*args)
        finally:
            context.detach(token)

    return call


def _wrap(method: Callable[..., Any], open_span: _Opener) -> Callable[..., Any]:
    names = list(inspect.signature(method).parameters)[1:3]

    def open_for(client: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> _SpanContext:
        return open_span(client, *args[:2], *map(kwargs.get, names[len(args) :]))

    @wraps(method)
    async def call_async(client: Any, /, *args: Any, **kwargs: Any) -> Any:
        with open_for(client, args, kwargs) as span:
            return _record_outcomes(span, client, await method(client, *args, **kwargs))

    @wraps(method)
    def call_blocking(client: Any, /, *args: Any, **kwargs: Any) -> Any:
        with open_for(client, args, kwargs) as span:
            return _record_outcomes(span, client, method(client, *args, **kwargs))

    return call_async if inspect.iscoroutinefunction(method) else call_blocking


def _open_typed_call(
    tracer: Tracer, method: str, client: Any, request: object, *_: object
) -> _SpanContext:
    if method == "submit_many":
        return _open_call(tracer, client._client, client._machine, "BATCH submit", request)
    return _open_call(tracer, client._client, client._machine, type(request).__name__, None)


def _open_untyped_call(
    tracer: Tracer, operation: str, client: Any, machine: object, items: object = None
) -> _SpanContext:
    # Without a parent, each lease renewal and each poll of a worker would be a trace of its own.
    parent = trace.get_current_span()
    if parent is context.get_value(_CALL_SPAN):
        return nullcontext()
    # A remote or ended parent counts too. But our background tasks keep the span in which they were
    # started, and must not extend its trace forever.
    if not parent.is_recording() and (not parent.get_span_context().is_valid or _in_own_task()):
        return nullcontext()
    return _open_call(tracer, client, machine, operation, items if "BATCH" in operation else None)


def _in_own_task() -> bool:
    """Return whether this is a trio task that the library has started."""
    return in_trio_task() and current_task().name.startswith(("paxos.", "statemachines."))


def _open_call(
    tracer: Tracer, client: Any, machine: object, operation: str, batch: object
) -> _SpanContext:
    name = operation
    attributes: dict[str, Any] = {"db.system.name": SYSTEM_NAME, "db.operation.name": operation}
    if isinstance(machine, str):
        name, attributes["db.collection.name"] = f"{operation} {machine}", machine
    if isinstance(cluster := getattr(client, "cluster", None), str) and cluster:
        attributes["db.namespace"] = cluster
    if isinstance(batch, Sized) and len(batch) > 1:
        attributes["db.operation.batch.size"] = len(batch)
    span = tracer.start_span(name, kind=SpanKind.CLIENT, attributes=attributes)
    return _activate(span, context.set_value(_CALL_SPAN, span))


def _current_traceparent() -> str:
    carrier: dict[str, str] = {}
    _PROPAGATOR.inject(carrier)
    return carrier.get("traceparent", "")


def _open_task_run(tracer: Tracer, job: Job) -> _SpanContext:
    attributes: dict[str, Any] = {  # not the task's ID, which a program may make of a value
        "messaging.system": SYSTEM_NAME,
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": job.kind,
        "multipaxos.task.attempt": job.attempt,
    }
    root = context.Context()  # the span in which the worker was started is not the task's cause
    # A link and not a parent, because an attempt may run days after the submitter's trace ended.
    carrier = {"traceparent": split_traceparent(job.details)[0]}
    submitter = trace.get_current_span(_PROPAGATOR.extract(carrier, root)).get_span_context()
    links = [Link(submitter)] if submitter.is_valid else []
    return _activate(
        tracer.start_span(f"process {job.kind}", root, SpanKind.CONSUMER, attributes, links), root
    )


@contextmanager
def _activate(span: Span, base: context.Context) -> Iterator[Span]:
    token = context.attach(trace.set_span_in_context(span, base))
    try:
        yield span
    except TaskDeferred:
        raise
    except BaseException as error:  # a cancellation too, which leaves the outcome unknown
        _record_error(span, error)
        raise
    finally:
        span.end()
        context.detach(token)


def _record_outcomes(span: Span | None, client: Any, result: Any) -> Any:
    """Return ``result``, and record the first error of a batch, which is not raised."""
    if span is not None and type(result) is list and hasattr(client, "error"):
        for outcome in result:
            if isinstance(outcome, Failed | Refused | Unknown):
                _record_error(span, client.error(outcome))
                break
    return result


def _record_error(span: Span, error: BaseException) -> None:
    span.set_attribute("error.type", public_class(error).__name__)
    span.set_status(StatusCode.ERROR)
