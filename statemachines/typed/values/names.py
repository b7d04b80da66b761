"""Wire names: the names under which classes and fields are stored in the log and in snapshots."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable
from contextlib import suppress
from typing import Annotated, Any, NamedTuple, get_args, get_origin, get_type_hints

from statemachines.typed.values.annotations import generic_bases, resolve
from statemachines.typed.values.caching import cache_by_class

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

    It works in requests, in the state and in nested dataclasses. Other things are renamed as
    follows:

    - A request class keeps its old name in ``name=``; see ``Command``.
    - For an enum member, keep the old name first, and add the new one as an alias: ``OPEN = 1``,
      then ``ACTIVE = 1``.
    - The names of the state's class and of nested dataclasses are not stored. The exception is a
      union such as ``Card | Cash``, where the name is stored if the fields do not identify the
      class. When you rename ``Card``, put ``__wire_name__ = "Card"`` in its class body.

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


def is_typed_dict(cls: Any) -> bool:
    """Return whether a class is a ``TypedDict``, which may be that of typing_extensions."""
    return isinstance(cls, type) and hasattr(cls, "__required_keys__")


def is_frozen(cls: Any) -> bool:
    """Return whether the fields of a record cannot be assigned."""
    if is_pydantic_model(cls):
        return bool(cls.model_config.get("frozen"))
    return is_named_tuple(cls) or bool(cls.__dataclass_params__.frozen)


def is_ordered(cls: type) -> bool:
    """Return whether a class is a dataclass with ``order=True``, or derives from one."""
    return any(getattr(vars(c).get("__dataclass_params__"), "order", False) for c in cls.__mro__)


@cache_by_class
def field_names(cls: type) -> tuple[str, ...]:
    """Return the attribute names of a record's fields."""
    return tuple(each.name for each in declared_fields(cls))


def declared_fields(record: Any) -> list[DeclaredField]:
    """Return the fields of a record or ``TypedDict``, in source order.

    For a generic one with arguments, such as ``Page[int]``, they replace its type variables.

    Raises:
        TypeError: An annotation is missing or undefined, or two fields have the same wire name.
    """
    cls = get_origin(record) or record
    if is_typed_dict(cls):
        annotations = annotations_of(cls, include_extras=True)
        return [DeclaredField(n, n, _resolve_field(record, n, a)) for n, a in annotations.items()]
    if is_pydantic_model(cls):
        if not cls.__pydantic_complete__:  # it refers to a class that is defined after it
            cls.model_rebuild(raise_errors=False, _parent_namespace_depth=0)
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
        annotation = _resolve_field(record, name, annotations[name])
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


def _resolve_field(record: Any, name: str, annotation: Any) -> Any:
    """Resolve an annotation with the module and type arguments of the class that declares it."""
    if type(annotation) is type:  # the common case, which has nothing to resolve
        return annotation
    cls = get_origin(record) or record
    bases = list(generic_bases(cls, get_args(record)))
    owners = [each for each in bases if _declares(each[0], name)] or bases
    if is_typed_dict(cls):  # it copies the annotations of its bases
        owner, variables = owners[-1]
    else:
        owner, variables = min(owners, key=lambda each: (*cls.__mro__, each[0]).index(each[0]))
    return resolve(annotation, owner.__module__, {**variables, "Self": record})


def _declares(cls: type, name: str) -> bool:
    try:
        return name in inspect.get_annotations(cls)
    except NameError:  # this evaluates them, and pydantic sees more names
        return False


def required_keys(cls: Any) -> list[str]:
    """Like a ``TypedDict``'s ``__required_keys__``, which misses postponed annotations."""
    return [
        name
        for name, annotation in annotations_of(cls, include_extras=True).items()
        if _is_required(annotation, name in cls.__required_keys__)
    ]


def _is_required(annotation: Any, by_default: bool) -> bool:
    qualifier = getattr(get_origin(annotation), "_name", None)
    if get_origin(annotation) is Annotated or qualifier == "ReadOnly":
        return _is_required(get_args(annotation)[0], by_default)
    return qualifier == "Required" or (by_default and qualifier != "NotRequired")


def _convert_pydantic_field(info: Any) -> Any:
    if info.default_factory is not None:
        return field(default_factory=info.default_factory)
    return field() if info.is_required() else field(default=info.default)


def _annotated_name(annotation: Any, path: str) -> str | None:
    if type(annotation) is type:
        return None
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
    with suppress(NameError):
        return get_type_hints(made, include_extras=include_extras)
    try:  # a class can refer to itself, wherever it is defined
        return get_type_hints(made, None, {made.__name__: made}, include_extras)
    except NameError as error:
        raise TypeError(f"{made.__qualname__}: {error} at module level") from None
