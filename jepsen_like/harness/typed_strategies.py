"""Hypothesis strategies for the requests of a typed state machine, derived from annotations.

Values come from small pools, so that different requests use the same keys and IDs. Each pool also
has the edge values of its type. The first value of a pool is the one that shrinking prefers, and
repetition sets the weight.
"""

from __future__ import annotations

import dataclasses
import enum
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from copy import deepcopy
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cache, partial
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin
from uuid import UUID

from hypothesis import strategies as st

from jepsen_like.harness.scenario import Ask, Read, Step, Watch
from jepsen_like.harness.shrinking import PayloadStrategies
from paxos.testing.typed_requests import encode_request
from statemachines import typed
from statemachines.typed.codec.arms import schema_content, schema_kind
from statemachines.typed.codec.serialization import form_of, unwrap_annotation
from statemachines.typed.codec.text_values import text_codec
from statemachines.typed.interface import command_schemas, request_classes
from statemachines.typed.values.names import (
    declared_fields,
    is_record,
    is_typed_dict,
    required_keys,
)

ITEMS_MAX = 3
"""The maximum length of a generated collection."""

_PAST_DATETIME = datetime(2001, 2, 3, 4, 5, tzinfo=UTC)
_FUTURE_DATETIME = datetime(2031, 1, 1, tzinfo=UTC)
_SAMPLE_VALUES: Mapping[object, tuple[object, ...]] = {
    NoneType: (None,),
    bool: (False, True),
    int: (1, 1, 1, 2, 2, 3, 10, 100, 0, -1),
    float: (1.0, 1.0, 2.5, 0.1, 100.0, 0.0, -1.0),
    Decimal: tuple(map(Decimal, ("1", "1", "2.50", "0.01", "100", "0", "-1"))),
    str: ("a", "a", "a", "a", "b", "b", "é", ""),
    bytes: (b"a", b"a", b"a", b"a", b"b", b"b", b"\xff", b""),
    UUID: tuple(UUID(int=number) for number in (1, 1, 1, 2, 2, 0)),
    datetime: (
        _FUTURE_DATETIME,
        _FUTURE_DATETIME + timedelta(microseconds=1),
        _PAST_DATETIME,
        datetime.fromtimestamp(0, UTC),
    ),
    date: (_FUTURE_DATETIME.date(), _PAST_DATETIME.date(), date(2028, 2, 29)),
    time: (time(12), time.min, time.max),
    timedelta: tuple(timedelta(seconds=seconds) for seconds in (1, 1, 60, 86_400, 0, -1)),
}
_CONSTRAINED_VALUES: Mapping[str, tuple[object, ...]] = {
    "EmailStr": ("a@example.com", "a@example.com", "b@example.com"),
    "NaiveDatetime": tuple(e.replace(tzinfo=None) for e in (_FUTURE_DATETIME, _PAST_DATETIME)),
    **{f"UUID{v}": tuple(UUID(int=n, version=v) for n in (1, 1, 2)) for v in (1, 3, 4, 5)},
}
"""For the types of pydantic that would reject every ordinary sample."""
_JSON_VALUES: tuple[object, ...] = ("a", 1, None, True, 2.5, ["a", 1], [], {"a": {"b": [None]}})
_RECURSION_DEPTH_MAX = 4


_REQUEST_BASE_CLASSES: Mapping[type[Step], type] = {
    Ask: typed.Command,
    Read: typed.Query,
    Watch: typed.Watch,
}


def derive_strategies(
    machine: typed.Machine[Any], kinds: Iterable[type[Step]]
) -> PayloadStrategies:
    """Return a strategy for the encoded requests of each type of step, or None if it has none."""
    classes = request_classes(machine).values()
    return {
        kind: _request_strategy(
            each for each in classes if issubclass(each, _REQUEST_BASE_CLASSES[kind])
        )
        for kind in kinds
    }


def legacy_command_strategy(
    old: typed.Machine[Any], new: typed.Machine[Any]
) -> st.SearchStrategy[bytes] | None:
    """Return a strategy for the commands that a new release removed or changed, if there are any.

    Clients of the old release send them, and they are in the log that the new release replays.
    """
    classes, schema = request_classes(old), command_schemas(new)
    changed = (name for name, fields in command_schemas(old).items() if schema.get(name) != fields)
    return _request_strategy(classes[name] for name in changed)


def _request_strategy(classes: Iterable[type]) -> st.SearchStrategy[bytes] | None:
    strategies = [value_strategy(each) for each in classes]
    return st.one_of(strategies).map(encode_request) if strategies else None


def value_strategy(annotation: Any, depth: int = 0) -> st.SearchStrategy[Any]:
    """Return a strategy for the values of an annotation that typed state machines support.

    Args:
        annotation: The annotation.
        depth: The number of recursive types that enclose it.

    Raises:
        TypeError: No strategy can be derived for the annotation.
    """
    if samples := _CONSTRAINED_VALUES.get(_pydantic_name(annotation)):
        return st.sampled_from(samples)
    annotation = unwrap_annotation(annotation)
    kind, inner = get_origin(annotation) or annotation, get_args(annotation)
    if kind is Literal:
        return st.sampled_from(inner)
    if kind is Any:
        return st.sampled_from(_JSON_VALUES).map(deepcopy)
    if kind in (Union, UnionType):
        return st.one_of([value_strategy(each, depth) for each in inner])
    if _is_recursive(annotation):
        return _recursive_strategy(annotation, depth + 1)
    return _unfolded_strategy(annotation, depth)


def _is_recursive(annotation: Any) -> bool:
    with suppress(TypeError):
        return schema_kind(form_of(annotation).schema) == "recursive"
    return False


@cache  # mutual recursion would otherwise create exponentially many
def _recursive_strategy(annotation: Any, depth: int) -> st.SearchStrategy[Any]:
    # At the limit, the enclosing collection is empty, or the union takes another alternative.
    return st.nothing() if depth > _RECURSION_DEPTH_MAX else _unfolded_strategy(annotation, depth)


def _unfolded_strategy(annotation: Any, depth: int) -> st.SearchStrategy[Any]:
    kind, inner = get_origin(annotation) or annotation, get_args(annotation)
    build = partial(value_strategy, depth=depth)
    if kind is tuple and Ellipsis not in inner:
        return st.tuples(*map(build, inner))
    if kind in (tuple, list, deque, frozenset, set):
        return _lists(build(inner[0])).map(kind)
    if kind in (dict, OrderedDict, Counter, defaultdict, typed.SortedMap):
        mappings = _lists(st.tuples(*map(build, (*inner, int)[:2]))).map(dict)
        factory = (get_origin(inner[-1]) or inner[-1],) if kind is defaultdict else ()
        return mappings.map(partial(kind, *factory))
    if isinstance(annotation, enum.EnumType):
        return st.sampled_from(annotation)
    if is_typed_dict(kind) or (isinstance(kind, type) and is_record(kind)):
        return _instance_strategy(annotation, build)
    if samples := _SAMPLE_VALUES.get(annotation) or _text_samples(annotation):
        return st.sampled_from(samples)
    raise TypeError(
        f"cannot derive a strategy for {annotation!r}; pass commands= and queries= to cluster_test"
    )


def _pydantic_name(annotation: Any) -> str:
    """Return the name of a validating class of pydantic, or of the version of its UUID type."""
    cls, *extras = get_args(annotation) if get_origin(annotation) is Annotated else [annotation]
    for version in (each.uuid_version for each in extras if hasattr(each, "uuid_version")):
        return f"UUID{version}"
    is_pydantic = isinstance(cls, type) and cls.__module__.startswith("pydantic.")
    return cls.__name__ if is_pydantic else ""


def _lists(items: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    return st.builds(list) if items.is_empty else st.lists(items, max_size=ITEMS_MAX)


def _text_samples(cls: Any) -> tuple[object, ...]:
    """Return those of some texts that a URL, address, path or secret class accepts."""
    codec = text_codec(cls) if isinstance(cls, type) else None
    if codec is None:
        return ()
    if schema_kind(codec.schema) == "secret":
        kind = str if schema_content(codec.schema) == "str" else bytes
        return tuple(map(cls, _SAMPLE_VALUES[kind]))
    schemes = getattr(getattr(cls, "_constraints", None), "allowed_schemes", None) or ["https"]
    texts = ["10.0.0.1", "10.0.0.2", "fd00::1", "fd00::2"]  # also paths
    if schema_content(codec.schema) == "URL":
        texts = [f"{schemes[0]}://{host}.example/{host}" for host in "aab"]
    samples = []
    for text in texts:
        with suppress(ValueError):
            samples.append(cls(text))
    return tuple(samples)


def _instance_strategy(
    record: Any, build: Callable[[Any], st.SearchStrategy[Any]]
) -> st.SearchStrategy[Any]:
    cls, fields = get_origin(record) or record, {}
    for field in declared_fields(record):
        values = build(field.annotation)
        has_default = field.default is not dataclasses.MISSING
        fields[field.name] = st.just(field.default) | values if has_default else values
    if is_typed_dict(cls):
        required = {name: fields.pop(name) for name in required_keys(cls)}
        optional = {name: each for name, each in fields.items() if not each.is_empty}
        return st.fixed_dictionaries(required, optional=optional)
    instances = st.fixed_dictionaries(fields).map(partial(_try_construct, cls))
    return instances.filter(lambda instance: instance is not None)


def _try_construct(record: type, fields: Mapping[str, object]) -> object:
    """Return an instance, or None if its ``__post_init__`` rejects the fields."""
    try:
        return record(**fields)
    except Exception:  # noqa: BLE001 - no client can send such a request either
        return None
