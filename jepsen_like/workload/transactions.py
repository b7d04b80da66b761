"""The ``transactions`` workload: multi-key operations and watches on the configuration store.

The history has no keys; each operation lists the keys that it accesses. ``transact`` writes some
keys (null deletes) if its guards hold. ``read`` reads several keys at one revision. ``watch``
resumes where the previous watch ended, even if that one ran in another process or on another node.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any, NoReturn

from jepsen_like.history import Entry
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
from statemachines.edge_config import client as config
from statemachines.edge_config.client import AnswerInvalid, Condition, Delete, Put

MACHINE_CLASS_PATH = "statemachines.edge_config:EdgeConfig"
KEY_PREFIX = "txn/"
KEY_NAMES = ("a", "b", "c", "d", "e", "f")
"""The keys. There are few, so that transactions often conflict."""

DELETE_PROBABILITY = 0.2
FAILING_GUARD_PROBABILITY = 0.2
"""The probability that a guard expects a value that was never written.

It is also the probability that a watch restarts from revision 0.
"""

UNWRITTEN_VALUE = 0
"""A value that is never written, because no operation has this number."""

COMPACTED_ERROR_PREFIX = "compacted: "
"""The prefix of the store's error message when a watch requests compacted revisions."""


# --- requests ------------------------------------------------------------------------------------


def _generate_operation(rng: Random, view: View) -> GeneratedOperation:
    """Generate transactions, reads and watches in the ratio 5:3:2."""
    state = view.known or {"values": {}, "through": 0}
    process = rng.choice(view.free)
    f = rng.choices(("transact", "read", "watch"), (5, 3, 2))[0]
    if f == "transact":
        return GeneratedOperation(
            process, f, _generate_transaction(rng, view.number, state["values"])
        )
    if f == "read":
        return GeneratedOperation(
            process, f, sorted(rng.sample(KEY_NAMES, rng.randint(2, len(KEY_NAMES))))
        )
    start = 0 if rng.random() < FAILING_GUARD_PROBABILITY else state["through"]
    return GeneratedOperation(process, f, {"from": start, "keys": None})


def _generate_transaction(
    rng: Random, number: int, values: dict[str, int | None]
) -> dict[str, Any]:
    """Generate a transaction with up to two guards that writes one to three keys.

    At least one key gets a value. The others may be deleted instead.
    """
    first, *others = rng.sample(KEY_NAMES, rng.randint(1, 3))
    puts: dict[str, int | None] = {first: number}
    for name in others:
        puts[name] = None if rng.random() < DELETE_PROBABILITY else number
    guards = {name: values.get(name) for name in rng.sample(KEY_NAMES, rng.randint(0, 2))}
    if guards and rng.random() < FAILING_GUARD_PROBABILITY:
        guards[next(iter(guards))] = UNWRITTEN_VALUE
    return {"if": guards, "put": puts}


def _encode_request(f: str, _key: str | None, value: Any) -> Request:
    if f == "transact":
        guards = [
            Condition(KEY_PREFIX + name, "value", "==", _encode_number(each))
            for name, each in value["if"].items()
        ]
        changes = [
            Delete(KEY_PREFIX + name) if each is None else Put(KEY_PREFIX + name, b"%d" % each)
            for name, each in value["put"].items()
        ]
        return Request("command", config.transaction_command(guards, changes))
    if f == "read":
        return Request("query", config.range_query(KEY_PREFIX))
    return Request("watch", config.watch_query(KEY_PREFIX, value["from"]))


# --- responses -----------------------------------------------------------------------------------


def _decode_reply(f: str, value: Any, response: bytes) -> Reply:
    try:
        if f == "transact":
            result = config.decode_transaction(response)
            if result.succeeded:
                return Reply(True, {"revision": result.revision})
            return Reply(True, {"revision": result.revision, "done": False})
        if f == "read":
            page = config.decode_page(response)
            found = {_decode_key(item.key): _decode_number(item.value) for item in page.items}
            values = {name: found.get(name) for name in value}
            return Reply(True, {"revision": page.revision, "values": values})
        batch = config.decode_watch(response)
    except AnswerInvalid as error:
        raise InvalidResponse(str(error)) from error
    events = [
        [
            event.revision,
            _decode_key(event.key),
            None if event.value is None else _decode_number(event.value),
        ]
        for event in batch.events
    ]
    return Reply(True, {"events": events, "through": batch.revision, "compacted": False})


def _decode_rejection(f: str, reason: str) -> Reply:
    if f == "watch" and reason.startswith(COMPACTED_ERROR_PREFIX):
        return Reply(True, {"events": [], "through": None, "compacted": True})
    return Reply(False, None, REJECTED_PREFIX + reason)


def _encode_number(number: int | None) -> bytes | None:
    return None if number is None else b"%d" % number


def _decode_key(key: str) -> str:
    name = key.removeprefix(KEY_PREFIX)
    if name not in KEY_NAMES:
        _raise_invalid(f"the key {key!r} was never written")
    return name


def _decode_number(value: bytes) -> int:
    if not value.isdigit():
        _raise_invalid(f"the value {value!r} was never written")
    return int(value)


def _raise_invalid(text: str) -> NoReturn:
    raise InvalidResponse(text)


# --- knowledge updates ---------------------------------------------------------------------------


def _update_state(state: Any, f: str, argument: Any, value: Any) -> Any:
    """Track the last observed values, and the revision that watches have reached."""
    values, through = (state["values"], state["through"]) if state else ({}, 0)
    if f == "transact" and "done" not in value:
        values = values | argument["put"]
    elif f == "read":
        values = values | value["values"]
    elif f == "watch" and not value["compacted"]:
        through = max(through, value["through"])
    return {"values": values, "through": through}


def _observes_write(f: str, value: Any) -> bool:
    if f == "read":
        return any(each is not None for each in value["values"].values())
    return f == "watch" and bool(value["events"])


def _coverage_gaps(history: Sequence[Entry]) -> list[str]:
    watches = (entry for entry in history if entry.type == "ok" and entry.f == "watch")
    return [] if any(each.value["events"] for each in watches) else ["no watch delivered an event"]


def _is_idle_watch(end: Entry, history: Sequence[Entry]) -> bool:
    """Whether a watch has timed out before any write that it could report was acknowledged."""
    if end.f != "watch" or "no event arrived" not in (end.error or ""):
        return False
    return not any(
        each.value.get("done", True) and each.value["revision"] > end.value["from"]
        for each in history
        if each.f == "transact" and each.type == "ok" and each.time < end.time
    )


TRANSACTION_WORKLOAD = Workload(
    name="transactions",
    summary="multi-key transactions, reads and watches",
    model="transactions",
    machine=MACHINE_CLASS_PATH,
    draw=_generate_operation,
    request=_encode_request,
    reply=_decode_reply,
    refusal=_decode_rejection,
    observed=_observes_write,
    learn=_update_state,
    final=("read", list(KEY_NAMES)),
    settled=was_done,
    keyed=False,
    lacking=_coverage_gaps,
    was_idle=_is_idle_watch,
)
