"""The translation of workload operations to and from etcd's JSON API.

Keys and values are base64, 64-bit integers are strings, and fields with default values are omitted.
The keys and the recorded results are those of the native workloads, so the same checkers apply.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from typing import Any

from jepsen_like.workload import config, transactions
from jepsen_like.workload.base import InvalidResponse, Reply

Json = dict[str, Any]

WORKLOADS = ("config", "register", "kv")
"""The workloads whose operations exist in etcd's API."""

GATEWAY_MACHINE = config.MACHINE_CLASS_PATH
"""The state machine that gateways use."""


def encode_request(f: str, key: str | None, value: Any) -> tuple[str, Json]:
    """Return the path and body for an operation. ``key`` is None for multi-key operations."""
    if key is None:
        if f == "read":
            return "/v3/kv/range", _prefix_range()
        guards, puts = (
            {transactions.KEY_PREFIX + name: number for name, number in value[part].items()}
            for part in ("if", "put")
        )
        return "/v3/kv/txn", _build_txn(guards, puts)
    key = config.KEY_PREFIX + key
    match f:
        case "read":
            return "/v3/kv/range", {"key": _encode(key)}
        case "write":
            return "/v3/kv/put", {"key": _encode(key), "value": _encode(value)}
        case "delete":
            return "/v3/kv/deleterange", {"key": _encode(key)}
        case "cas":
            return "/v3/kv/txn", _build_txn({key: value[0]}, {key: value[1]})
    raise ValueError(f"no operation {f!r} on a key")


def decode_response(f: str, key: str | None, value: Any, response: Json) -> Reply:
    """Decode the response to ``encode_request(f, key, value)``.

    Raises:
        InvalidResponse: The response is malformed, or has a key or value that was never written.
    """
    try:
        revision = int(response["header"]["revision"])
        succeeded = response.get("succeeded", False)
        kvs = response.get("kvs", ())
        if f == "transact":
            return Reply(True, {"revision": revision} | ({} if succeeded else {"done": False}))
        if f == "read" and key is None:
            found = {_decode_key_name(kv): _decode_value(kv) for kv in kvs}
            values = {name: found.get(name) for name in value}
            return Reply(True, {"revision": revision, "values": values})
        if f == "read":
            return Reply(True, _decode_value(kvs[0]) if kvs else None)
    except (KeyError, TypeError, ValueError) as error:
        raise InvalidResponse(f"{f} returned {response}: {error!r}") from error
    return Reply(False) if f == "cas" and not succeeded else Reply(True, value)


def encode_watch_request(after: int) -> Json:
    """Return the body that starts a watch on the multi-key workload after a revision."""
    return {"create_request": _prefix_range() | {"start_revision": str(after + 1)}}


def decode_watch_response(after: int, results: Sequence[Json]) -> Reply:
    """Decode the consecutive responses of a watch that had reached the revision ``after``.

    Like etcd's clients, the workload resumes after the revision of the last event.

    Raises:
        InvalidResponse: A response is malformed, or has a key or value that was never written.
    """
    try:
        events = [
            [
                int(event["kv"]["mod_revision"]),
                _decode_key_name(event["kv"]),
                None if event.get("type") == "DELETE" else _decode_value(event["kv"]),
            ]
            for result in results
            for event in result.get("events", ())
        ]
    except (KeyError, TypeError, ValueError) as error:
        raise InvalidResponse(f"watch returned {results}: {error!r}") from error
    if not events and any("compact_revision" in result for result in results):
        return Reply(True, {"events": [], "through": None, "compacted": True})
    through = events[-1][0] if events else after
    return Reply(True, {"events": events, "through": through, "compacted": False})


def _build_txn(guards: Mapping[str, int | None], puts: Mapping[str, int | None]) -> Json:
    # In etcd, every comparison with the value of an absent key is false.
    compare = [
        {"key": _encode(key), "target": "VERSION", "version": "0"}
        if number is None
        else {"key": _encode(key), "target": "VALUE", "value": _encode(number)}
        for key, number in guards.items()
    ]
    success = [
        {"request_delete_range": {"key": _encode(key)}}
        if number is None
        else {"request_put": {"key": _encode(key), "value": _encode(number)}}
        for key, number in puts.items()
    ]
    return {"compare": compare, "success": success}


def _prefix_range() -> Json:
    prefix = transactions.KEY_PREFIX
    return {"key": _encode(prefix), "range_end": _encode(prefix[:-1] + chr(ord(prefix[-1]) + 1))}


def _encode(text: str | int) -> str:
    return b64encode(str(text).encode()).decode()


def _decode_key_name(kv: Json) -> str:
    name = b64decode(kv["key"]).decode().removeprefix(transactions.KEY_PREFIX)
    if name not in transactions.KEY_NAMES:
        raise ValueError(f"the key {name!r} was never written")
    return name


def _decode_value(kv: Json) -> int | None:
    return config.decode_number(b64decode(kv["value"]))
