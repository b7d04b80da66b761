"""Hypothesis strategies for the requests of a typed state machine, derived from annotations.

Values come from small pools, so that different requests use the same keys and IDs. Each pool also
has the edge values of its type. The first value of a pool is the one that shrinking prefers, and
repetition sets the weight.
"""

from __future__ import annotations

import dataclasses
import enum
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable, Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin
from uuid import UUID

from hypothesis import strategies as st

from jepsen_like.harness.scenario import Ask, Read, Step, Watch
from jepsen_like.harness.shrinking import PayloadStrategies
from paxos.testing.typed_requests import command_schemas, encode_request, request_classes
from statemachines import typed
from statemachines.typed.names import declared_fields, is_record
from statemachines.typed.serialization import unwrap_annotation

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


def value_strategy(annotation: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for the values of an annotation that typed state machines support.

    Raises:
        TypeError: No strategy can be derived for the annotation.
    """
    annotation = unwrap_annotation(annotation)
    kind, inner = get_origin(annotation), get_args(annotation)
    if kind is Literal:
        return st.sampled_from(inner)
    if kind in (Union, UnionType):
        return st.one_of([value_strategy(each) for each in inner])
    if kind is tuple and Ellipsis not in inner:
        return st.tuples(*map(value_strategy, inner))
    if kind in (tuple, list, deque, frozenset, set):
        return st.lists(value_strategy(inner[0]), max_size=ITEMS_MAX).map(kind)
    if kind in (dict, OrderedDict, Counter, defaultdict, typed.SortedMap):
        pairs = st.tuples(*map(value_strategy, (*inner, int)[:2]))
        mappings: st.SearchStrategy[Any] = st.lists(pairs, max_size=ITEMS_MAX).map(dict)
        factory = (get_origin(inner[-1]) or inner[-1],) if kind is defaultdict else ()
        return mappings.map(partial(kind, *factory))
    if isinstance(annotation, enum.EnumType):
        return st.sampled_from(annotation)
    if isinstance(kind or annotation, type) and is_record(kind or annotation):
        return _instance_strategy(annotation)
    if annotation in _SAMPLE_VALUES:
        return st.sampled_from(_SAMPLE_VALUES[annotation])
    raise TypeError(
        f"cannot derive a strategy for {annotation!r}; pass commands= and queries= to cluster_test"
    )


def _instance_strategy(record: Any) -> st.SearchStrategy[Any]:
    fields = {}
    for field in declared_fields(record):
        values = value_strategy(field.annotation)
        has_default = field.default is not dataclasses.MISSING
        fields[field.name] = st.just(field.default) | values if has_default else values
    instances = st.fixed_dictionaries(fields).map(
        partial(_try_construct, get_origin(record) or record)
    )
    return instances.filter(lambda instance: instance is not None)


def _try_construct(record: type, fields: Mapping[str, object]) -> object:
    """Return an instance, or None if its ``__post_init__`` rejects the fields."""
    try:
        return record(**fields)
    except Exception:  # noqa: BLE001 - no client can send such a request either
        return None
