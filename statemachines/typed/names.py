"""Wire names: the names under which classes and fields are stored in the log and in snapshots."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from functools import cache
from typing import Annotated, Any, NamedTuple, get_args, get_origin, get_type_hints

_WIRE_NAME_KEY = "paxos.wire_name"  # in the metadata of a dataclass field


def field(
    *,
    name: str | None = None,
    default: Any = dataclasses.MISSING,
    default_factory: Callable[[], Any] | Any = dataclasses.MISSING,
    **options: Any,
) -> Any:
    """Like ``dataclasses.field``, but with a wire name, so that the field can be renamed.

    Type checkers assume that ``sku: str = typed.field(name="item")`` has a default. To have them
    treat the field as required, write ``sku: Annotated[str, typed.field(name="item")]``.

    Args:
        name: The name under which the field is stored. None uses the attribute's name.
        default: As in ``dataclasses.field``.
        default_factory: As in ``dataclasses.field``.
        options: Other arguments of ``dataclasses.field``.
    """
    if name is not None:
        options["metadata"] = {
            **(options.get("metadata") or {}),
            _WIRE_NAME_KEY: validate_name(name),
        }
    return dataclasses.field(default=default, default_factory=default_factory, **options)


def validate_name(name: object) -> str:
    """Return a wire name, or raise TypeError if it is invalid."""
    if type(name) is not str or not name or not name.isprintable():
        raise TypeError(f"a wire name must be a non-empty printable string, not {name!r}")
    return name


def wire_name(cls: type) -> str:
    """Return the wire name of a class. A subclass does not inherit it."""
    name: str = vars(cls).get("__wire_name__", cls.__name__)
    return name


class DeclaredField(NamedTuple):
    """A field of a record, as its source declares it."""

    name: str
    wire_name: str
    annotation: Any
    default: Any = dataclasses.MISSING
    default_factory: Any = dataclasses.MISSING
    init: bool = True


def is_named_tuple(cls: type) -> bool:
    """Return whether a class is a named tuple."""
    return issubclass(cls, tuple) and hasattr(cls, "_field_defaults")


def is_pydantic_model(cls: type) -> bool:
    """Return whether a class is a pydantic model, without importing pydantic."""
    return hasattr(cls, "__pydantic_validator__") and hasattr(cls, "model_fields")


def is_record(cls: type) -> bool:
    """Return whether a class is stored as a map of its fields."""
    return dataclasses.is_dataclass(cls) or is_named_tuple(cls) or is_pydantic_model(cls)


def is_frozen(cls: Any) -> bool:
    """Return whether the fields of a record cannot be assigned."""
    if is_pydantic_model(cls):
        return bool(cls.model_config.get("frozen"))
    return is_named_tuple(cls) or bool(cls.__dataclass_params__.frozen)


@cache
def field_names(cls: type) -> tuple[str, ...]:
    """Return the attribute names of a record's fields."""
    return tuple(each.name for each in declared_fields(cls))


def declared_fields(cls: Any) -> list[DeclaredField]:
    """Return the fields of a dataclass, named tuple or pydantic model, in source order.

    Raises:
        TypeError: An annotation is missing or undefined, or two fields have the same wire name.
    """
    if is_pydantic_model(cls):
        annotations = {n: each.rebuild_annotation() for n, each in cls.model_fields.items()}
        fields = {name: _convert_pydantic_field(each) for name, each in cls.model_fields.items()}
    elif is_named_tuple(cls):
        annotations = annotations_of(cls, include_extras=True)
        defaults = cls._field_defaults
        fields = {n: field(default=defaults.get(n, dataclasses.MISSING)) for n in cls._fields}
    else:
        annotations = annotations_of(cls, include_extras=True)
        fields = {each.name: each for each in dataclasses.fields(cls)}
    by_wire_name: dict[str, DeclaredField] = {}
    for name, each in fields.items():
        path = f"{cls.__qualname__}.{name}"
        if name not in annotations:
            raise TypeError(f"{path} has no type annotation")
        annotation = annotations[name]
        stored_name = each.metadata.get(_WIRE_NAME_KEY) or _annotated_name(annotation, path) or name
        if stored_name in by_wire_name:
            raise TypeError(
                f"{path} has the same wire name as {by_wire_name[stored_name].name}:"
                f" {stored_name!r}"
            )
        by_wire_name[stored_name] = DeclaredField(
            name, stored_name, annotation, each.default, each.default_factory, each.init
        )
    return list(by_wire_name.values())


def _convert_pydantic_field(info: Any) -> Any:
    if info.default_factory is not None:
        return field(default_factory=info.default_factory)
    return field() if info.is_required() else field(default=info.default)


def _annotated_name(annotation: Any, path: str) -> str | None:
    inner = get_args(annotation)
    if get_origin(annotation) is Annotated:
        for extra in inner[1:]:
            if isinstance(extra, dataclasses.Field):
                if extra.default is not extra.default_factory:  # both are MISSING otherwise
                    raise TypeError(f"{path}: put the default after `=`, not inside Annotated")
                return extra.metadata.get(_WIRE_NAME_KEY)
    elif any(_annotated_name(each, path) for each in inner):
        raise TypeError(f"{path}: Annotated with a wire name must enclose the whole annotation")
    return None


def annotations_of(made: type, *, include_extras: bool = False) -> dict[str, Any]:
    """Return the evaluated annotations of a class's fields, including string annotations.

    Raises:
        TypeError: An annotation uses a name that is not defined at module level.
    """
    try:
        return get_type_hints(made, include_extras=include_extras)
    except NameError as error:
        raise TypeError(f"{made.__qualname__}: {error} at module level") from None
