"""The ``config`` workload: single-key operations on the configuration store.

The store is checked as a key-value store in which an absent key reads as null. Values are decimal
integers. The ``transactions`` workload runs alongside on separate keys, and covers multi-key
operations and watches.
"""

from __future__ import annotations

from typing import Any

from jepsen_like.workload import generators
from jepsen_like.workload.base import (
    REJECTED_PREFIX,
    InvalidResponse,
    Reply,
    Request,
    Workload,
    was_done,
)
from jepsen_like.workload.transactions import TRANSACTION_WORKLOAD
from statemachines.edge_config import client as config
from statemachines.edge_config.client import AnswerInvalid

MACHINE_CLASS_PATH = "statemachines.edge_config:EdgeConfig"
KEY_PREFIX = "kv/"
"""The prefix of this workload's keys."""


def encode_number(number: int | None) -> bytes | None:
    """Encode a number as a stored value."""
    return None if number is None else b"%d" % number


def decode_number(value: bytes | None) -> int | None:
    """Decode a stored value as a number.

    Raises:
        InvalidResponse: The value is not a number, so the workload never wrote it.
    """
    if value is None:
        return None
    if not value.isdigit():
        raise InvalidResponse(f"the value {value!r} was never written")
    return int(value)


def next_register_value(_state: Any, f: str, _argument: Any, value: Any) -> Any:
    """Return the register's value after a successful operation."""
    return value[1] if f == "cas" else value


def _encode_request(f: str, key: str | None, value: Any) -> Request:
    path = f"{KEY_PREFIX}{key}"
    match f:
        case "read":
            return Request("query", config.get_query(path))
        case "write":
            return Request("command", config.put_command(path, b"%d" % value))
        case "delete":
            return Request("command", config.delete_command(path))
        case "cas":
            expected, new = value
            command = config.compare_and_set_command(path, encode_number(expected), b"%d" % new)
            return Request("command", command)
    raise ValueError(f"no operation {f!r} on a key")


def _decode_reply(f: str, value: Any, response: bytes) -> Reply:
    try:
        match f:
            case "read":
                item = config.decode_get(response).item
                return Reply(True, decode_number(None if item is None else item.value))
            case "write":
                config.decode_put(response)
            case "delete":
                config.decode_delete(response)
            case "cas":
                if not config.decode_compare_and_set(response).succeeded:
                    return Reply(False)
    except AnswerInvalid as error:
        raise InvalidResponse(str(error)) from error
    return Reply(True, value)


def _decode_rejection(_f: str, reason: str) -> Reply:
    return Reply(False, None, REJECTED_PREFIX + reason)


def _observes_write(f: str, value: Any) -> bool:
    return f == "read" and value is not None


CONFIG_WORKLOAD = Workload(
    name="config",
    summary="the configuration store: keys, transactions, watches",
    model="kv",
    machine=MACHINE_CLASS_PATH,
    draw=generators.generate_kv_op,
    request=_encode_request,
    reply=_decode_reply,
    refusal=_decode_rejection,
    observed=_observes_write,
    learn=next_register_value,
    final=("read", None),
    settled=was_done,
    beside=TRANSACTION_WORKLOAD,
)
