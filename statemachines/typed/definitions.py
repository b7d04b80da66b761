"""Checks of the user's class definitions, which refuse mistakes when the machine is created."""

from __future__ import annotations

import dataclasses
import dis
import inspect
from collections import deque
from collections.abc import Iterable, Iterator
from functools import cached_property
from types import CodeType
from typing import Any, ClassVar, Final, get_origin

from statemachines.typed.codec.record_serializers import DATA_TYPES
from statemachines.typed.requests.base import Command, type_arguments
from statemachines.typed.store.layout import StateLayout
from statemachines.typed.values.names import annotations_of

_MUTABLE_CONTAINER_TYPES = (dict, list, set, deque, bytearray)


def check_state(layout: StateLayout, requests: Iterable[type]) -> None:
    """Raise TypeError if a state class has data outside its fields, which a restart would lose.

    A plain dataclass is refused only if the attribute is evidently not a constant or a cache.
    """
    cls = layout.cls
    is_strict = layout.is_transactional
    name = cls.__qualname__
    if is_strict and cls.__dataclass_params__.frozen:
        raise TypeError(f"{name} is frozen, but commands must change it: remove frozen=True")
    annotations = annotations_of(cls)
    for attribute, value in _class_attributes(cls):
        annotation = annotations.get(attribute)
        if attribute in layout.attributes or (get_origin(annotation) or annotation) in (
            ClassVar,
            Final,
        ):
            continue
        if isinstance(annotation, dataclasses.InitVar) or annotation is dataclasses.InitVar:
            continue
        if is_strict and isinstance(value, cached_property):
            raise TypeError(
                f"{name}.{attribute} would cache a value that commands do not update: use @property"
            )
        if not isinstance(value, (*DATA_TYPES, dataclasses.Field)):
            continue
        looks_like_field = isinstance(value, dataclasses.Field) or (
            isinstance(value, _MUTABLE_CONTAINER_TYPES) and not value
        )
        if is_strict:
            is_lost_on_restart = looks_like_field or not attribute.isupper()
        else:
            is_lost_on_restart = not attribute.startswith("_") and (
                looks_like_field or _is_assigned(attribute, [cls, *requests])
            )
        if is_lost_on_restart:
            hint = (
                "give it a type annotation" if annotation is None else "add @dataclass to its class"
            )
            raise TypeError(
                f"{name}.{attribute} is not a field, so a restart would lose its value: {hint}. If"
                " it is a constant, annotate it with ClassVar"
            )
    for attribute in layout.undeclared_attributes(layout.factory()) if is_strict else ():
        raise TypeError(
            f"the constructor of {name} sets {attribute}, which is not a field: declare it with a"
            " type annotation, or compute it in a @property"
        )


def check_request(request: type, states: list[type]) -> None:
    """Raise TypeError if the replica could not call a request class.

    Args:
        request: The class of a command, query or watch.
        states: The state class, followed by those of the earlier versions.
    """
    name = request.__qualname__
    method, parameters = (
        ("apply", "state, at") if issubclass(request, Command) else ("answer", "state")
    )
    expected = f"def {method}(self, {parameters})"
    function = getattr(request, method)
    if getattr(function, "__isabstractmethod__", False):
        raise TypeError(
            f"{name} has no method {method}: define `{expected}`, or correct its spelling"
        )
    if inspect.isabstract(request):
        raise TypeError(f"{name} is abstract: implement {min(request.__abstractmethods__)}")  # type: ignore[attr-defined]
    check_synchronous(function, f"{name}.{method}")
    if inspect.isfunction(inspect.getattr_static(request, method)):
        try:
            inspect.signature(function, follow_wrapped=False).bind(None, *parameters.split())
        except TypeError:
            raise TypeError(f"{name}.{method} has the wrong parameters: use `{expected}`") from None
    declared_state = type_arguments(request)[0]
    if (
        isinstance(declared_state, type)
        and dataclasses.is_dataclass(declared_state)
        and declared_state not in states
    ):
        # A class with the same fields will do, such as a copy for another version.
        field_names = {each.name for each in dataclasses.fields(states[0])}
        missing = [
            each.name for each in dataclasses.fields(declared_state) if each.name not in field_names
        ]
        if missing and not hasattr(states[0], missing[0]):
            raise TypeError(
                f"{name} is declared for the state {declared_state.__qualname__}, but this"
                " machine's"
                f" state is {states[0].__qualname__}, which has no field {missing[0]}: list it in"
                " the right machine, or correct its base class"
            )


def check_synchronous(function: Any, name: str, *, allow_generator: bool = False) -> None:
    """Raise TypeError if calling a function would not run its body."""
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{name} cannot be async, because it must not do I/O: remove `async`")
    if inspect.isgeneratorfunction(function) and not allow_generator:
        raise TypeError(f"{name} cannot be a generator: replace `yield` with `return`")


def _class_attributes(cls: type) -> Iterator[tuple[str, object]]:
    for each in cls.__mro__:
        for name, value in vars(each).items():
            if not name.startswith(("__", "_is_protocol", "_is_runtime_protocol")):
                yield name, value


def _is_assigned(attribute: str, classes: list[type]) -> bool:
    """Whether a method of these classes assigns to an attribute of this name."""
    members = (value for cls in classes for each in cls.__mro__ for value in vars(each).values())
    return any(
        _assigns_attribute(each.__code__, attribute) for each in members if inspect.isfunction(each)
    )


def _assigns_attribute(code: CodeType, attribute: str) -> bool:
    return attribute in code.co_names and any(
        (each.opname, each.argval) == ("STORE_ATTR", attribute)
        for each in dis.get_instructions(code)
    )
