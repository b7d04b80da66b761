"""Construction of records (dataclasses, named tuples, pydantic models) from decoded fields.

The sender's constructor has already converted the values. Converting them again would change them.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from dataclasses import fields
from enum import Flag, auto
from inspect import signature
from typing import Any

from statemachines.typed.values.names import (
    field_names,
    is_frozen,
    is_named_tuple,
    is_pydantic_model,
)

RecordFactory = Callable[[dict[str, Any]], Any]
"""Creates a record from the fields that differ from their defaults, by attribute name."""


class Decoding(Flag):
    """How a serializer treats records. The first three say what a constructor may do to a value."""

    STORED = auto()
    """It can neither change nor reject the values."""
    SENT = auto()
    """It can reject the values, because a client may have older rules, but not change them."""
    CONVERTING = auto()
    """It can do both. Logged commands of request format 1 must replay this way."""
    FIELDS_SET = auto()
    """A pydantic model keeps its ``model_fields_set``."""
    STRICT = auto()
    """A value is refused unless it would come back with the same class and attributes."""
    ORDERED_SETS = auto()
    """A set iterates in one order; see ``ordered_sets``."""
    DECLARED_ORDER = auto()
    """A union of JSON types tries them in the order of the source, as stored tasks need."""
    STATE = STORED | FIELDS_SET | STRICT | ORDERED_SETS


def make_record_factory(
    cls: Any, defaults: dict[str, Any], decoding: Decoding, *, is_mutable: bool
) -> RecordFactory | None:
    """Return the function that creates records of a class, or None if setting the fields will do.

    Args:
        cls: The class.
        defaults: The values of the fields that the data may omit.
        decoding: What the class's constructor may do. That of a pydantic model never runs.
        is_mutable: Whether a field can hold a list, set or dictionary.
    """
    if is_pydantic_model(cls):
        return lambda values: _build_pydantic_model(cls, defaults | values, set(values))
    if not is_frozen(cls) and (Decoding.STORED in decoding or not hasattr(cls, "__post_init__")):
        return None
    if is_frozen(cls) and not _has_own_constructor(cls):
        return None if _only_sets_fields(cls) else lambda values: cls(**values)
    if is_frozen(cls) and Decoding.CONVERTING in decoding:
        return lambda values: cls(**values)

    def build(explicit_fields: dict[str, Any]) -> Any:
        # The constructor still runs, because it may derive attributes that are not fields.
        try:
            record = cls(**(deepcopy(explicit_fields) if is_mutable else explicit_fields))
        except Exception as error:
            if Decoding.STORED not in decoding or isinstance(error, MemoryError):
                raise
            record = None
        values = defaults | explicit_fields
        if is_named_tuple(cls):
            return tuple.__new__(cls, [values[name] for name in cls._fields])
        return _set_fields(object.__new__(cls) if record is None else record, values)

    return build


def field_values(record: Any) -> dict[str, Any]:
    """Return the fields of any dataclass or pydantic model, even one that cannot be replicated."""
    cls: Any = type(record)
    names = cls.model_fields if is_pydantic_model(cls) else [each.name for each in fields(cls)]
    return {name: getattr(record, name, None) for name in names}


def _set_fields(record: Any, values: dict[str, Any]) -> Any:
    for name, value in values.items():
        object.__setattr__(record, name, value)
    return record


def _has_own_constructor(cls: Any) -> bool:
    if is_named_tuple(cls):
        return "_fields" not in vars(cls)  # only a subclass can override ``__new__``
    # The ``__init__`` that is generated for a frozen dataclass refers to this variable.
    free_variables = getattr(getattr(cls.__init__, "__code__", None), "co_freevars", ())
    is_init_generated = "__dataclass_builtins_object__" in free_variables
    return hasattr(cls, "__post_init__") or not is_init_generated


def _only_sets_fields(cls: Any) -> bool:
    """Whether calling a class with a generated constructor runs nothing else."""
    if type(cls).__call__ is not type.__call__:
        return False
    if is_named_tuple(cls):
        return True
    parameters = list(signature(cls.__init__).parameters)[1:]
    return cls.__new__ is object.__new__ and sorted(parameters) == sorted(field_names(cls))


def _build_pydantic_model(cls: Any, values: dict[str, Any], explicit_fields: set[str]) -> Any:
    # Unpickling takes this path too. ``model_construct`` would run ``model_post_init``.
    model = object.__new__(cls)
    model.__setstate__(
        {
            "__dict__": {name: values[name] for name in cls.model_fields},
            "__pydantic_fields_set__": explicit_fields,
            "__pydantic_extra__": None,
            "__pydantic_private__": None,
        }
    )
    return model
