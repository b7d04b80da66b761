"""The ``@task`` decorator, and the serialization of a function's arguments and result.

A payload is a map from parameter names to values, in the encoding of typed state machines. It holds
only the arguments that the caller passed, so a new parameter with a default is compatible.
"""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import update_wrapper
from typing import (
    Any,
    Generic,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
    Unpack,
    get_type_hints,
    overload,
)

from paxos.tasks.options import TaskOptions, build_spec
from statemachines.task_log.format import TaskSpec
from statemachines.typed.serialization import Mismatch, Serializer, form_of, from_bytes, to_bytes

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)


class TaskFunction(Generic[P, R_co]):
    """A function that ``client.tasks`` can submit. Calling it runs it here, as usual.

    Attributes:
        kind: The name under which workers know it.
        settings: Its options.
        is_async: Whether it is an ``async def``.
    """

    def __init__(self, function: Callable[P, R_co], kind: str, options: TaskOptions) -> None:
        if not inspect.isroutine(inspect.unwrap(function)):
            raise TypeError(f"@task decorates a function, not {function!r}; options are keywords")
        if "id" in options:
            raise TypeError("every call would get the same id: pass it to .options(id=...) instead")
        update_wrapper(self, function)
        self.kind = kind or function.__name__
        self.settings = options
        self.is_async = any(map(inspect.iscoroutinefunction, (function, inspect.unwrap(function))))
        self._function = function
        self._signature = inspect.signature(function)
        self._serializers = _build_serializers(function, self._signature)
        build_spec("-", self.kind, b"", options)  # fail on import, not on the first submission

    def __repr__(self) -> str:
        return f"<task {self.kind}>"

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Call the function directly."""
        return self._function(*args, **kwargs)

    def options(self, **options: Unpack[TaskOptions]) -> Self:
        """Return a copy with other options, such as ``resize.options(priority=10)``."""
        clone = copy.copy(self)
        clone.settings = self.settings | options
        return clone

    def _build_spec(self, task_id: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskSpec:
        arguments = self._bind(args, kwargs)
        payload = to_bytes({name: self._pack(name, value) for name, value in arguments.items()})
        return build_spec(task_id, self.kind, payload, self.settings)

    def _bind(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Mapping[str, Any]:
        try:
            return self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            misplaced_options = [
                n for n in kwargs if n in TaskOptions.__annotations__ and n not in self._serializers
            ]
            hint = (
                f"; set an option with .options({misplaced_options[0]}=...)"
                if misplaced_options
                else ""
            )
            raise TypeError(f"task {self.kind}: {error}{hint}") from None

    def _pack(self, name: str, value: Any) -> Any:
        try:
            return self._serializers[name].pack(value)
        except Mismatch as error:
            raise TypeError(f"{_describe_parameter(self.kind, name)}: {error}") from None

    def _decode_arguments(self, payload: bytes) -> dict[str, Any]:
        raw_arguments = from_bytes(payload) if payload else {}
        if type(raw_arguments) is not dict:
            raise TypeError("they are not a map")
        arguments = self._signature.bind(**raw_arguments).arguments
        return {name: self._serializers[name].unpack(value) for name, value in arguments.items()}

    def _encode_result(self, value: Any) -> bytes:
        return to_bytes(self._pack("return", value))

    def _decode_result(self, data: bytes) -> Any:
        try:
            return self._serializers["return"].unpack(from_bytes(data))
        except Mismatch as error:
            raise TypeError(
                f"{_describe_parameter(self.kind, 'return')} has another type: {error}"
            ) from None


def _describe_parameter(kind: str, name: str) -> str:
    return f"the result of task {kind}" if name == "return" else f"parameter {name} of task {kind}"


def _build_serializers(
    function: Callable[..., Any], signature: inspect.Signature
) -> dict[str, Serializer]:
    """Return the serializer of each parameter, and of the result under the name "return"."""
    kind = function.__name__
    for each in signature.parameters.values():
        if each.kind not in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY):
            raise TypeError(
                f"{_describe_parameter(kind, each.name)} is {each.kind.description}, but"
                " arguments are stored by"
                " name: use an ordinary parameter, which may be a list or dict"
            )
    try:
        hints = get_type_hints(function)
    except NameError as error:
        raise TypeError(
            f"task {kind}: {error}; define it at module level, above the task"
        ) from None
    serializers = {}
    for name in (*signature.parameters, "return"):
        if name not in hints:
            example_annotation = "-> None" if name == "return" else f"{name}: str"
            raise TypeError(
                f"{_describe_parameter(kind, name)} needs a type annotation, such as"
                f" `{example_annotation}`"
            )
        try:
            serializers[name] = form_of(hints[name])
        except TypeError as error:
            raise TypeError(f"{_describe_parameter(kind, name)}: {error}") from None
    return serializers


def check_task(function: object) -> None:
    """Raise ``TypeError`` unless ``function`` was decorated with ``@task``."""
    if not isinstance(function, TaskFunction):
        raise TypeError(
            f"{function!r} is not a task: pass a function that is decorated with @task, without"
            " calling it"
        )


class _TaskDecorator(Protocol):
    def __call__(self, function: Callable[P, R], /) -> TaskFunction[P, R]: ...


@overload
def task(function: Callable[P, R], /) -> TaskFunction[P, R]: ...
@overload
def task(*, kind: str = "", **options: Unpack[TaskOptions]) -> _TaskDecorator: ...
def task(
    function: Callable[..., Any] | None = None, /, *, kind: str = "", **options: Unpack[TaskOptions]
) -> Any:
    """Make a task of a blocking or async function. Use ``@task`` or ``@task(attempts=5)``.

    Args:
        function: The function. Its parameters and its result need type annotations.
        kind: The name under which workers know it. The default is the function's name.
        **options: The defaults for its tasks.

    Raises:
        TypeError: An annotation is missing, or its type cannot be serialized.
    """
    if function is None:
        return lambda function: TaskFunction(function, kind, options)
    return TaskFunction(function, kind, options)
