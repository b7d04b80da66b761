"""What constructors, operators and the methods of containers do to the values of ``data_flow``."""

from __future__ import annotations

import ast
from collections.abc import Iterable
from dataclasses import MISSING, replace
from typing import Any, NamedTuple

from statemachines.typed.checks.abstract_values import (
    MANY,
    UNKNOWN,
    Memory,
    Value,
    Values,
    fields_of,
    instances,
    scalar_of,
    union,
)
from statemachines.typed.values.names import is_pydantic_model, is_typed_dict


class Arguments(NamedTuple):
    """The arguments of a call. The keyword None stands for any further ones."""

    positional: list[Values]
    keywords: dict[Any, Values]


def _new_path() -> tuple[Any, ...]:
    return "new", object()


def container(
    memory: Memory, cls: type, items: Iterable[tuple[Any, Values]], size: int = MANY
) -> Values:
    """Return a new container with these keys and items."""
    values = (Value(_new_path(), cls, size),)
    for key, item in items:
        memory.add_items(values, item, key)
    return values


def construct(memory: Memory, cls: type, given: Arguments) -> Values:
    """Return a new instance of a class."""
    if is_typed_dict(cls):
        return container(memory, dict, given.keywords.items())
    is_validated = is_pydantic_model(cls) or hasattr(cls, "__pydantic_validator__")
    record = Value(_new_path(), cls, MANY if is_validated and None in given.keywords else 0)
    fields = fields_of(cls)
    names = [name for name, each in fields.items() if each.init]
    for name, values in (*zip(names, given.positional, strict=False), *given.keywords.items()):
        memory[record, name] = values
        if is_validated and name in fields and not any(fields_of(each.cls) for each in values):
            # Validation copies even an ordered set to a built-in one.
            size = max(map(memory.size, values))
            memory.add(record, name, instances(fields[name].annotation, _new_path(), size))
    return (record,)


def combine(
    memory: Memory,
    left: Values,
    operation: ast.operator,
    right: Values,
    is_in_loop: bool,
    is_in_place: bool,
) -> Values:
    """Return the result of a binary operator."""
    added = MANY if is_in_loop else max(map(memory.size, right))
    added = added if isinstance(operation, ast.BitOr | ast.BitXor) else 0
    results: list[Values] = []
    for each in left:
        if each.cls is list or each.is_mapping:
            memory.add_items((each,), memory.items_of(right))
            results.append((each,))
        elif not each.is_set:
            results.append(UNKNOWN)
        elif each.new_size is None or (is_in_place and each.cls is set):
            memory.grow((each,), added)
            results.append((each,))
        elif all(other.cls is each.cls and other.new_size is None for other in right):
            results.append(right)  # Python asks the ordered subclass first
        else:
            results.append((replace(each, path=_new_path(), new_size=memory.size(each) + added),))
    return union(results)


def _copy_with(memory: Memory, records: Values, changes: dict[str, Values]) -> Values:
    # One copy per class, or each ``if x: user = replace(user, x=x)`` would double the values.
    copies = {each.cls: Value(_new_path(), each.cls) for each in records}
    for cls, copy in copies.items():
        for name in fields_of(cls):
            originals = (memory.attribute(each, name) for each in records if each.cls is cls)
            memory[copy, name] = changes.get(name) or union(originals)
    return tuple(copies.values())


def _pairs(memory: Memory, *parts: Values) -> Values:
    return container(memory, list, [(MISSING, container(memory, list, enumerate(parts)))])


def call_library(
    memory: Memory, name: str, owners: Values, given: Arguments, is_in_loop: bool
) -> Values:
    """Return the result of a function, or of a method of ``owners``, that is not the user's."""
    match name, given.positional:
        case "set" | "frozenset", sources:
            size = max(map(memory.size, union(sources)), default=0)
            return container(memory, set if name == "set" else frozenset, (), size)
        case "list" | "tuple" | "sorted" | "reversed" | "iter" | "deque", [source]:
            return container(memory, list, [(MISSING, memory.iterate(source))])
        case "next" | "min" | "max", [source]:
            return memory.iterate(source)
        case "next", [source, default]:
            return union((memory.iterate(source), default))
        case "enumerate", [source, *_]:
            return _pairs(memory, UNKNOWN, memory.iterate(source))
        case "zip", sources:
            return _pairs(memory, *map(memory.iterate, sources))
        case "copy" | "deepcopy" | "dict" | "vars" | "asdict", [source]:
            return source
        case "defaultdict", [[factory]] if issubclass(type(factory.constant), type):
            return container(memory, dict, [(MISSING, instances(factory.constant, _new_path(), 0))])
        case "replace", [source]:
            return _copy_with(memory, source, given.keywords)
    return _call_method(memory, name, owners, given, is_in_loop) or UNKNOWN


def _call_method(
    memory: Memory, name: str, owners: Values, given: Arguments, is_in_loop: bool
) -> Values:
    match name, given.positional:
        case "get" | "pop" | "setdefault", [key, *default]:
            if name == "setdefault":
                memory.add_items(owners, union(default), scalar_of(key))
            return union((memory.items_of(owners, scalar_of(key)), *default))
        case "pop" | "popleft", []:
            return memory.items_of(owners)
        case "values", []:
            return container(memory, list, [(MISSING, memory.items_of(owners))])
        case "items" | "scan", _:
            return _pairs(memory, UNKNOWN, memory.items_of(owners))
        case "add" | "append" | "appendleft" | "insert", [*_, item]:
            memory.add_items(owners, item)
            memory.grow(owners, MANY if is_in_loop else 1)
        case "update" | "extend" | "symmetric_difference_update", sources:
            for source in sources:
                combine(memory, owners, ast.BitOr(), source, is_in_loop, True)
        case "union" | "symmetric_difference", _:
            return combine(memory, owners, ast.BitOr(), UNKNOWN, is_in_loop, False)
        case "copy" | "difference" | "intersection" | "model_dump" | "_asdict", _:
            return owners
        case "_replace", []:
            return _copy_with(memory, owners, given.keywords)
        case "model_copy", []:
            names = [each for owner in owners for each in fields_of(owner.cls)]
            update = given.keywords.get("update", UNKNOWN)
            items = {each: memory.items_of(update, each) for each in names}
            return _copy_with(memory, owners, {n: v for n, v in items.items() if v != UNKNOWN})
        case "model_validate" | "model_validate_json", _:
            return union(instances(each.constant, _new_path(), MANY) for each in owners)
    return ()
