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
    ANSWERED,
    AnswerSenseless,
    Draw,
    Reply,
    Request,
    View,
    Workload,
    was_done,
)
from jepsen_like.workload.config import CONFIG, learn_register
from jepsen_like.workload.keyed import pack
from jepsen_like.workload.locks import ELECTIONS, LEASES, LOCKS
from jepsen_like.workload.machines import ANOTHER_VALUE
from jepsen_like.workload.staleness import AGES, AT_EDGES
from jepsen_like.workload.tasks import TASKS

QUERIES = frozenset({"read", "get"})
TOLD_BY_ANSWER = QUERIES | {"dequeue", "acquire"}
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


def _reply(fits: Callable[[Any], bool], f: str, value: Any, answer: bytes) -> Reply:
    try:
        told = json.loads(answer)
    except ValueError:
        raise AnswerSenseless(f"{answer!r} is not JSON") from None
    if f not in TOLD_BY_ANSWER:
        if told is not None:
            raise AnswerSenseless(f"{f} returned {told!r}")
        return Reply(True, value)
    if not fits(told):
        raise AnswerSenseless(f"{f} returned {told!r}")
    return Reply(True, told)


def _refusal(f: str, reason: str) -> Reply:
    if f == "cas" and reason == ANOTHER_VALUE:
        return Reply(False)
    return Reply(False, None, ANSWERED + reason)


def _is_number(told: Any) -> bool:
    return type(told) is int


def _is_number_or_null(told: Any) -> bool:
    return told is None or type(told) is int


def _is_text(told: Any) -> bool:
    return isinstance(told, str)


def _is_list(told: Any) -> bool:
    return isinstance(told, list) and all(type(each) is int for each in told)


# --- per-key knowledge and final reads -----------------------------------------------------------


def _token(_known: Any, _f: str, _argument: Any, value: Any) -> Any:
    return value


def _nothing(_known: Any, _f: str, _argument: Any, _value: Any) -> Any:
    return None


def _observed(observer: str, unwritten: Any, f: str, value: Any) -> bool:
    return bool(observer == f and value != unwritten)


def _is_drained(entry: Entry) -> bool:
    return entry.type == "ok" and entry.value is None


def _was_answered(entry: Entry) -> bool:
    return entry.type == "ok" or (entry.error or "").startswith(ANSWERED)


def _keyed(
    name: str,
    summary: str,
    model: str,
    machine: str,
    draw: Callable[[Random, View], Draw],
    *,
    observes: tuple[str, Any],
    fits: Callable[[Any], bool],
    learn: Callable[[Any, str, Any, Any], Any] = _nothing,
    settled: Callable[[Entry], bool] = was_done,
    key_operations: int = 400,
) -> Workload:
    return Workload(
        name=name,
        summary=summary,
        model=model,
        machine=f"jepsen_like.workload.machines:{machine}",
        draw=draw,
        request=_request,
        reply=partial(_reply, fits),
        refusal=_refusal,
        observed=partial(_observed, *observes),
        learn=learn,
        final=(observes[0], None),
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
            observes=("read", None),
            fits=_is_number_or_null,
            learn=learn_register,
        ),
        _keyed(
            "kv",
            "like register, plus delete",
            "kv",
            "KeyValue",
            generators.key_value,
            observes=("read", None),
            fits=_is_number_or_null,
            learn=learn_register,
        ),
        _keyed(
            "kv-append",
            "strings: get, put, append",
            "kv-append",
            "KeyValueAppend",
            generators.text,
            observes=("get", ""),
            fits=_is_text,
            key_operations=150,
        ),
        _keyed(
            "append",
            "an append-only list",
            "append",
            "AppendList",
            generators.append,
            observes=("read", []),
            fits=_is_list,
            key_operations=200,
        ),
        _keyed(
            "set",
            "a grow-only set",
            "set",
            "GrowingSet",
            generators.growing_set,
            observes=("read", []),
            fits=_is_list,
            key_operations=200,
        ),
        _keyed(
            "counter",
            "detects lost and duplicated increments",
            "counter",
            "Counter",
            generators.counter,
            observes=("read", 0),
            fits=_is_number,
        ),
        _keyed(
            "queue",
            "a FIFO queue, drained at the end",
            "queue",
            "Queue",
            generators.queue,
            observes=("dequeue", None),
            fits=_is_number_or_null,
            settled=_is_drained,
            key_operations=200,
        ),
        _keyed(
            "mutex",
            "a mutex with fencing tokens",
            "mutex",
            "Mutex",
            generators.mutex,
            observes=("acquire", 1),
            fits=_is_number,
            learn=_token,
            settled=_was_answered,
        ),
        LOCKS,
        LEASES,
        ELECTIONS,
        AGES,
        AT_EDGES,
        TASKS,
    )
}
"""All workloads by name, in the order in which ``--help`` lists them."""
