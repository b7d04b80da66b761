"""The built-in workloads, by their command-line names.

Each workload combines a state machine, a checker model and an operation generator. Those defined
here use the ``keyed`` protocol and the state machines in ``machines``. The imported ones use the
configuration store, the task log or a typed state machine.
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
from jepsen_like.workload.config import CONFIG_WORKLOAD, next_register_value
from jepsen_like.workload.keyed import pack
from jepsen_like.workload.locks import ELECTION_WORKLOAD, LEASE_WORKLOAD, LOCK_WORKLOAD
from jepsen_like.workload.machines import CAS_MISMATCH_ERROR
from jepsen_like.workload.slow import SLOW_WORKLOAD
from jepsen_like.workload.staleness import EDGE_WORKLOAD, STALENESS_WORKLOAD
from jepsen_like.workload.tasks import TASK_WORKLOAD

QUERY_OPERATIONS = frozenset({"read", "get"})
OPERATIONS_WITH_RESULT = QUERY_OPERATIONS | {"dequeue", "acquire"}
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


def _encode_request(f: str, key: str | None, value: Any) -> Request:
    return Request("query" if f in QUERY_OPERATIONS else "command", pack([f, key, value]))


def _decode_reply(is_valid: Callable[[Any], bool], f: str, value: Any, response: bytes) -> Reply:
    try:
        result = json.loads(response)
    except ValueError:
        raise InvalidResponse(f"{response!r} is not JSON") from None
    if f not in OPERATIONS_WITH_RESULT:
        if result is not None:
            raise InvalidResponse(f"{f} returned {result!r}")
        return Reply(True, value)
    if not is_valid(result):
        raise InvalidResponse(f"{f} returned {result!r}")
    return Reply(True, result)


def _decode_rejection(f: str, reason: str) -> Reply:
    if f == "cas" and reason == CAS_MISMATCH_ERROR:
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


def _track_token(_state: Any, _f: str, _argument: Any, value: Any) -> Any:
    return value


def _ignore_result(_state: Any, _f: str, _argument: Any, _value: Any) -> Any:
    return None


def _observes_write(read_operation: str, initial: Any, f: str, value: Any) -> bool:
    return bool(read_operation == f and value != initial)


def _is_drained(entry: Entry) -> bool:
    return entry.type == "ok" and entry.value is None


def _has_response(entry: Entry) -> bool:
    return entry.type == "ok" or (entry.error or "").startswith(REJECTED_PREFIX)


def _keyed_workload(
    name: str,
    summary: str,
    model: str,
    machine: str,
    generate: Callable[[Random, View], GeneratedOperation],
    *,
    read_op_and_initial: tuple[str, Any],
    is_valid: Callable[[Any], bool],
    update_state: Callable[[Any, str, Any, Any], Any] = _ignore_result,
    is_key_finished: Callable[[Entry], bool] = was_done,
    ops_per_key: int = 400,
) -> Workload:
    return Workload(
        name=name,
        summary=summary,
        model=model,
        machine=f"jepsen_like.workload.machines:{machine}",
        draw=generate,
        request=_encode_request,
        reply=partial(_decode_reply, is_valid),
        refusal=_decode_rejection,
        observed=partial(_observes_write, *read_op_and_initial),
        learn=update_state,
        final=(read_op_and_initial[0], None),
        settled=is_key_finished,
        key_operations=ops_per_key,
    )


WORKLOADS: Mapping[str, Workload] = {
    each.name: each
    for each in (
        CONFIG_WORKLOAD,
        _keyed_workload(
            "register",
            "read, write, compare-and-set",
            "cas-register",
            "Register",
            generators.generate_register_op,
            read_op_and_initial=("read", None),
            is_valid=_is_number_or_null,
            update_state=next_register_value,
        ),
        _keyed_workload(
            "kv",
            "like register, plus delete",
            "kv",
            "KeyValue",
            generators.generate_kv_op,
            read_op_and_initial=("read", None),
            is_valid=_is_number_or_null,
            update_state=next_register_value,
        ),
        _keyed_workload(
            "kv-append",
            "strings: get, put, append",
            "kv-append",
            "KeyValueAppend",
            generators.generate_string_op,
            read_op_and_initial=("get", ""),
            is_valid=_is_text,
            ops_per_key=150,
        ),
        _keyed_workload(
            "append",
            "an append-only list",
            "append",
            "AppendList",
            generators.generate_list_op,
            read_op_and_initial=("read", []),
            is_valid=_is_list,
            ops_per_key=200,
        ),
        _keyed_workload(
            "set",
            "a grow-only set",
            "set",
            "GrowingSet",
            generators.generate_set_op,
            read_op_and_initial=("read", []),
            is_valid=_is_list,
            ops_per_key=200,
        ),
        _keyed_workload(
            "counter",
            "detects lost and duplicated increments",
            "counter",
            "Counter",
            generators.generate_counter_op,
            read_op_and_initial=("read", 0),
            is_valid=_is_number,
        ),
        _keyed_workload(
            "queue",
            "a FIFO queue, drained at the end",
            "queue",
            "Queue",
            generators.generate_queue_op,
            read_op_and_initial=("dequeue", None),
            is_valid=_is_number_or_null,
            is_key_finished=_is_drained,
            ops_per_key=200,
        ),
        _keyed_workload(
            "mutex",
            "a mutex with fencing tokens",
            "mutex",
            "Mutex",
            generators.generate_mutex_op,
            read_op_and_initial=("acquire", 1),
            is_valid=_is_number,
            update_state=_track_token,
            is_key_finished=_has_response,
        ),
        SLOW_WORKLOAD,
        LOCK_WORKLOAD,
        LEASE_WORKLOAD,
        ELECTION_WORKLOAD,
        STALENESS_WORKLOAD,
        EDGE_WORKLOAD,
        TASK_WORKLOAD,
    )
}
"""All workloads by name, in the order in which ``--help`` lists them."""
