"""The built-in workloads, by their command-line names.

Each workload combines a state machine, a checker model and an operation generator. Those defined
here use the ``keyed`` protocol and the state machines in ``machines``. The imported ones use the
configuration store or the task log.
"""

from __future__ import annotations

import importlib
import json
from collections.abc import Callable, Mapping
from functools import partial
from random import Random
from typing import Any

from jepsen_like.history import Entry
from jepsen_like.workload import generators
from jepsen_like.workload.base import (
    REJECTED_PREFIX,
    GeneratedOperation,
    InvalidResponse,
    Reply,
    Request,
    View,
    Workload,
    was_done,
)
from jepsen_like.workload.config import CONFIG, learn_register
from jepsen_like.workload.keyed import pack
from jepsen_like.workload.locks import ELECTIONS, LEASES, LOCKS
from jepsen_like.workload.machines import CAS_MISMATCH
from jepsen_like.workload.staleness import EDGE_WORKLOAD, STALENESS_WORKLOAD
from jepsen_like.workload.tasks import TASKS

QUERIES = frozenset({"read", "get"})
RETURNS_VALUE = QUERIES | {"dequeue", "acquire"}
"""The operations whose recorded result is the response. Others record their argument."""


class UnknownWorkload(ValueError):
    """There is no workload with that name."""


def find(name: str) -> Workload:
    """Return a built-in workload by name, or import a custom one given as ``module:NAME``.

    Raises:
        UnknownWorkload: There is no such workload.
    """
    if name in WORKLOADS:
        return WORKLOADS[name]
    module_name, colon, attribute = name.partition(":")
    if not colon:
        raise UnknownWorkload(f"unknown workload {name!r}; choose from {', '.join(WORKLOADS)}")
    try:
        found = getattr(importlib.import_module(module_name), attribute)
    except (ImportError, AttributeError, ValueError) as error:
        raise UnknownWorkload(f"cannot load workload {name!r}: {error}") from error
    if not isinstance(found, Workload):
        raise UnknownWorkload(f"{name!r} is not a jepsen_like.workload.base.Workload")
    return found


# --- requests and responses of keyed state machines ----------------------------------------------


def _request(f: str, key: str | None, value: Any) -> Request:
    return Request("query" if f in QUERIES else "command", pack([f, key, value]))


def _reply(is_valid: Callable[[Any], bool], f: str, value: Any, answer: bytes) -> Reply:
    try:
        result = json.loads(answer)
    except ValueError:
        raise InvalidResponse(f"{answer!r} is not JSON") from None
    if f not in RETURNS_VALUE:
        if result is not None:
            raise InvalidResponse(f"{f} returned {result!r}")
        return Reply(True, value)
    if not is_valid(result):
        raise InvalidResponse(f"{f} returned {result!r}")
    return Reply(True, result)


def _refusal(f: str, reason: str) -> Reply:
    if f == "cas" and reason == CAS_MISMATCH:
        return Reply(False)
    return Reply(False, None, REJECTED_PREFIX + reason)


def _is_number(result: Any) -> bool:
    return type(result) is int


def _is_number_or_null(result: Any) -> bool:
    return result is None or type(result) is int


def _is_text(result: Any) -> bool:
    return isinstance(result, str)


def _is_list(result: Any) -> bool:
    return isinstance(result, list) and all(type(each) is int for each in result)


# --- per-key knowledge and final reads -----------------------------------------------------------


def _learn_token(_state: Any, _f: str, _argument: Any, value: Any) -> Any:
    return value


def _learn_nothing(_state: Any, _f: str, _argument: Any, _value: Any) -> Any:
    return None


def _observed(observer: str, initial: Any, f: str, value: Any) -> bool:
    return bool(observer == f and value != initial)


def _is_drained(entry: Entry) -> bool:
    return entry.type == "ok" and entry.value is None


def _has_response(entry: Entry) -> bool:
    return entry.type == "ok" or (entry.error or "").startswith(REJECTED_PREFIX)


def _keyed(
    name: str,
    summary: str,
    model: str,
    machine: str,
    generate: Callable[[Random, View], GeneratedOperation],
    *,
    read_spec: tuple[str, Any],
    is_valid: Callable[[Any], bool],
    learn: Callable[[Any, str, Any, Any], Any] = _learn_nothing,
    settled: Callable[[Entry], bool] = was_done,
    key_operations: int = 400,
) -> Workload:
    return Workload(
        name=name,
        summary=summary,
        model=model,
        machine=f"jepsen_like.workload.machines:{machine}",
        draw=generate,
        request=_request,
        reply=partial(_reply, is_valid),
        refusal=_refusal,
        observed=partial(_observed, *read_spec),
        learn=learn,
        final=(read_spec[0], None),
        settled=settled,
        key_operations=key_operations,
    )


WORKLOADS: Mapping[str, Workload] = {
    each.name: each
    for each in (
        CONFIG,
        _keyed(
            "register",
            "read, write, compare-and-set",
            "cas-register",
            "Register",
            generators.register,
            read_spec=("read", None),
            is_valid=_is_number_or_null,
            learn=learn_register,
        ),
        _keyed(
            "kv",
            "like register, plus delete",
            "kv",
            "KeyValue",
            generators.key_value,
            read_spec=("read", None),
            is_valid=_is_number_or_null,
            learn=learn_register,
        ),
        _keyed(
            "kv-append",
            "strings: get, put, append",
            "kv-append",
            "KeyValueAppend",
            generators.text,
            read_spec=("get", ""),
            is_valid=_is_text,
            key_operations=150,
        ),
        _keyed(
            "append",
            "an append-only list",
            "append",
            "AppendList",
            generators.append,
            read_spec=("read", []),
            is_valid=_is_list,
            key_operations=200,
        ),
        _keyed(
            "set",
            "a grow-only set",
            "set",
            "GrowingSet",
            generators.growing_set,
            read_spec=("read", []),
            is_valid=_is_list,
            key_operations=200,
        ),
        _keyed(
            "counter",
            "detects lost and duplicated increments",
            "counter",
            "Counter",
            generators.counter,
            read_spec=("read", 0),
            is_valid=_is_number,
        ),
        _keyed(
            "queue",
            "a FIFO queue, drained at the end",
            "queue",
            "Queue",
            generators.queue,
            read_spec=("dequeue", None),
            is_valid=_is_number_or_null,
            settled=_is_drained,
            key_operations=200,
        ),
        _keyed(
            "mutex",
            "a mutex with fencing tokens",
            "mutex",
            "Mutex",
            generators.mutex,
            read_spec=("acquire", 1),
            is_valid=_is_number,
            learn=_learn_token,
            settled=_has_response,
        ),
        LOCKS,
        LEASES,
        ELECTIONS,
        STALENESS_WORKLOAD,
        EDGE_WORKLOAD,
        TASKS,
    )
}
"""All workloads by name, in the order in which ``--help`` lists them."""
