"""Normalization of annotations: aliases, type variables, forward references and synonyms."""

from __future__ import annotations

import sys
from collections import abc
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import date, datetime
from ipaddress import (
    IPv4Address,
    IPv4Interface,
    IPv4Network,
    IPv6Address,
    IPv6Interface,
    IPv6Network,
)
from types import NoneType, SimpleNamespace, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    ForwardRef,
    Literal,
    NewType,
    TypeVar,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
)

from statemachines.typed.values.dates import real_class

NESTING_MAX = 64
"""How deep annotations can be nested, apart from recursion."""

TypeVariables = Mapping[Any, Any]

_ANNOTATED: Any = Annotated
_UNION: Any = Union

_PYDANTIC_SYNONYMS: dict[str, Any] = {
    "EmailStr": str,
    "Json": Any,
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime),
    **dict.fromkeys(("PastDate", "FutureDate"), date),
    "IPvAnyAddress": IPv4Address | IPv6Address,
    "IPvAnyInterface": IPv4Interface | IPv6Interface,
    "IPvAnyNetwork": IPv4Network | IPv6Network,
}
"""The classes of pydantic that only validate, and the types of the values that they produce."""


@dataclass(frozen=True)
class _Reference:
    """A quoted name, such as that of an alias within its own definition, and its module."""

    text: str
    module: str
    variables: tuple[tuple[Any, Any], ...]

    def __repr__(self) -> str:
        return self.text

    def evaluate(self) -> Any:
        names = getattr(sys.modules.get(self.module), "__dict__", {})
        if self.text in names:
            return resolve(names[self.text], self.module, dict(self.variables))
        holder = SimpleNamespace(__annotations__={"value": self.text})
        try:
            value = get_type_hints(holder, names, {}, include_extras=True)["value"]
        except NameError as error:
            raise TypeError(f"{error} at module level in {self.module}") from None
        return resolve(value, self.module, dict(self.variables))


def unwrap_annotation(annotation: Any) -> Any:
    """Strip what has no encoding, such as ``Annotated`` or an alias, and replace a synonym.

    For example, ``EmailStr`` is ``str``, and ``Sequence[X]`` is ``list[X] | tuple[X, ...]``.
    """
    for _ in range(NESTING_MAX):
        kind = get_origin(annotation) or annotation
        inner = get_args(annotation)
        if inner and (kind in (Annotated, Final) or _is_key_qualifier(kind)):
            annotation = inner[0]
        elif isinstance(annotation, NewType):
            annotation = annotation.__supertype__
        elif type(kind).__name__ == "TypeAliasType":  # typing_extensions may have its own
            variables = dict(zip(kind.__type_params__, inner, strict=False))
            annotation = resolve(kind.__value__, kind.__module__, variables)
        elif isinstance(annotation, _Reference):
            annotation = annotation.evaluate()
        elif (synonym := _find_synonym(kind, inner)) is not None:
            annotation = synonym
        else:
            break
    return NoneType if annotation is None else annotation


def _is_key_qualifier(kind: Any) -> bool:
    # By name, because typing_extensions may have its own.
    return getattr(kind, "_name", None) in ("Required", "NotRequired", "ReadOnly")


def _find_synonym(kind: Any, inner: tuple[Any, ...]) -> Any:
    if not isinstance(kind, type):
        return None
    if real_class(kind) is not kind:
        return real_class(kind)
    if kind in (abc.Mapping, abc.MutableMapping) or (kind is dict and not inner):
        return cast("Any", dict)[inner or (str, Any)]
    if kind is abc.MutableSequence or (kind is list and not inner):
        return cast("Any", list)[inner or Any]
    if kind is abc.Sequence:
        (item,) = inner or (Any,)
        return cast("Any", list)[item] | cast("Any", tuple)[item, ...]
    is_pydantic = kind.__module__.startswith("pydantic.")
    return _PYDANTIC_SYNONYMS.get(kind.__name__) if is_pydantic else None


def alternatives(annotation: Any, depth: int = 0) -> Iterator[Any]:
    """Yield the unwrapped alternatives of a union, or else the annotation itself."""
    annotation = unwrap_annotation(annotation)
    if get_origin(annotation) not in (Union, UnionType):
        yield annotation
    elif depth > NESTING_MAX:
        raise TypeError(f"{annotation} is one of its own alternatives: remove that alternative")
    else:
        for each in get_args(annotation):
            yield from alternatives(each, depth + 1)


def is_cacheable(annotation: Any) -> bool:
    """Whether an annotation is hashable, and has no quoted name that could be defined again."""
    try:
        dict.fromkeys([annotation])
    except TypeError:  # the metadata of ``Annotated`` can be anything
        return False
    return not isinstance(annotation, _Reference) and all(map(is_cacheable, get_args(annotation)))


def resolve(annotation: Any, module: str, variables: TypeVariables) -> Any:
    """Replace the type variables in an annotation, and tie its quoted names to their module."""

    def convert(leaf: Any) -> Any:
        if isinstance(leaf, str | ForwardRef):
            text = leaf if isinstance(leaf, str) else leaf.__forward_arg__
            home = getattr(leaf, "__forward_module__", None) or module
            return _Reference(text, home, tuple(e for e in variables.items() if e[0] != "Self"))
        if isinstance(leaf, TypeVar) or getattr(leaf, "_name", None) == "Self":
            return variables.get(leaf if isinstance(leaf, TypeVar) else "Self", leaf)
        if _is_placeholder_for(leaf, variables.get("Self")):
            return variables["Self"]
        # A generic pydantic model is a class, even with type variables as its arguments.
        parameters = getattr(leaf, "__pydantic_generic_metadata__", {}).get("parameters")
        if parameters and all(each in variables for each in parameters):
            return leaf[tuple(variables[each] for each in parameters)]
        return leaf

    return _map_leaves(annotation, convert)


def _is_placeholder_for(leaf: Any, model: Any) -> bool:
    """Whether this is what pydantic leaves in the fields of ``Tree[int]`` for that class itself."""
    generic = getattr(model, "__pydantic_generic_metadata__", {}).get("origin")
    if generic is None or type(leaf).__name__ != "PydanticRecursiveRef":
        return False
    return bool(leaf.type_ref.startswith(f"{generic.__module__}.{generic.__qualname__}:"))


def _map_leaves(annotation: Any, convert: Callable[[Any], Any]) -> Any:
    kind, inner = get_origin(annotation), get_args(annotation)
    if kind is None:
        return convert(annotation)
    count = len(inner)  # of the leading arguments that are types, and not values or metadata
    if kind is Literal:
        count = 0
    elif kind is Annotated:
        count = 1
    new = (*(_map_leaves(each, convert) for each in inner[:count]), *inner[count:])
    if all(a is b for a, b in zip(inner, new, strict=True)):
        return annotation
    generic = kind
    if kind is UnionType:
        generic = _UNION
    elif kind is Annotated:
        generic = _ANNOTATED
    return generic[new if len(new) > 1 else new[0]]


def generic_bases(cls: Any, arguments: Iterable[Any] = ()) -> Iterator[tuple[Any, TypeVariables]]:
    """Yield a class and all its bases, each with the values of its type variables.

    For ``class Names(Page[str])``, they include ``Page`` with ``{T: str}``.
    """
    variables = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
    yield cls, variables
    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        if isinstance(origin := get_origin(base) or base, type):
            inner = [resolve(each, cls.__module__, variables) for each in get_args(base)]
            yield from generic_bases(origin, inner)
