"""Request encoding and response decoding for the ``tasks`` workload.

The operations are described in ``jepsen_like.checkers.task_records``, and generated in
``jepsen_like.workload.tasks``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from jepsen_like.workload.base import InvalidResponse, Reply, Request
from statemachines.task_log import requests, responses
from statemachines.task_log.format import MICRO, STATE_NAMES, Task, TaskChange
from statemachines.task_log.responses import AnswerInvalid

NODES = {"n1": "cloud", "n2": "edge", "n3": "edge"}
"""The worker nodes and their kinds."""

NODE_CAPACITY = 500 * MICRO
"""The capacity of each node. No node ever fills up, so tasks are claimed in queue order."""

# --- requests ------------------------------------------------------------------------------------


def encode_request(f: str, _key: str | None, value: Any) -> Request:
    """Encode an operation; see ``Workload.request``."""
    if f == "show":
        return Request("query", requests.get_query(value["id"]))
    if f == "list":
        query = requests.list_query(after=value["after"], limit=value["limit"])
        return Request("query", query)
    if f == "watch":
        return Request("watch", requests.watch_query("everything", "", value["from"]))
    return Request("command", _COMMAND_ENCODERS[f](value))


def _encode_submit(value: Any) -> bytes:
    return requests.submit_command(
        requests.task_spec(
            task["id"],
            "work",
            priority=task["priority"],
            not_before_in=task.get("not_before_in"),
            deadline_in=task.get("deadline_in"),
            attempts=task["attempts"],
            backoff=task["backoff"],
            depends_on=task.get("after", ()),
            labels={} if task["node"] is None else {"name": task["node"]},
        )
        for task in value["tasks"]
    )


def _encode_register(value: Any) -> bytes:
    node = value["node"]
    kind: Any = NODES[node]
    spec = requests.node_spec(
        node, kind, lease=value["lease"], capacity=NODE_CAPACITY, labels={"name": node}
    )
    return requests.register_command(spec)


def _encode_claim(value: Any) -> bytes:
    return requests.claim_command(
        value["node"], value["registration"], value["count"], value["lease"]
    )


def _encode_extend(value: Any) -> bytes:
    claims = [(id_, token) for id_, token in value["claims"]]
    return requests.extend_command(value["node"], value["registration"], claims, value["lease"])


_COMMAND_ENCODERS: Mapping[str, Callable[[Any], bytes]] = {
    "submit": _encode_submit,
    "register": _encode_register,
    "claim": _encode_claim,
    "extend": _encode_extend,
    "report": lambda value: requests.report_command(value["node"], value["registration"], 0),
    "leave": lambda value: requests.leave_command(value["node"], value["registration"]),
    "drain": lambda value: requests.drain_command(value["node"], value["drained"]),
    "complete": lambda value: requests.complete_command(
        value["id"], value["token"], b"%d" % value["result"]
    ),
    "fail": lambda value: requests.fail_command(
        value["id"], value["token"], "drawn", value["retry"]
    ),
    "cancel": lambda value: requests.cancel_command(value["id"]),
    "retry": lambda value: requests.retry_command(value["id"]),
    "tick": lambda _: requests.tick_command(),
}


# --- responses -----------------------------------------------------------------------------------


def decode_reply(f: str, value: Any, data: bytes) -> Reply:
    """Decode a response; see ``Workload.reply``."""
    try:
        return Reply(True, _DECODERS[f](value, data))
    except (AnswerInvalid, KeyError, TypeError, ValueError) as error:
        raise InvalidResponse(f"{f} returned {data[:80]!r}: {error!r}") from error


def decode_rejection(_f: str, reason: str) -> Reply:
    """Record a rejection as an ``ok`` result, so that the checker can verify it too."""
    return Reply(True, {"refused": reason})


def _decode_submit(_value: Any, data: bytes) -> Any:
    return {"created": dict(responses.decode_submit(data).created)}


def _decode_register(_value: Any, data: bytes) -> Any:
    response = responses.decode_register(data)
    return {"registration": response.registration, "until": response.until}


def _decode_report(_value: Any, data: bytes) -> Any:
    return {"until": responses.decode_report(data).until}


def _decode_claim(_value: Any, data: bytes) -> Any:
    claims = responses.decode_claim(data).claims
    return {"claims": [[each.task.id, each.token, each.attempt, each.until] for each in claims]}


def _decode_extend(value: Any, data: bytes) -> Any:
    response = responses.decode_extend(data)
    extended_ids = [
        id_ for (id_, _), kept in zip(value["claims"], response.held, strict=True) if kept
    ]
    lost = [id_ for (id_, _), kept in zip(value["claims"], response.held, strict=True) if not kept]
    return {"kept": extended_ids, "lost": lost, "until": response.until}


def _decode_change(_value: Any, data: bytes) -> Any:
    return {"revision": responses.decode_changed(data).revision}


def _decode_fail(_value: Any, data: bytes) -> Any:
    return {"revision": responses.decode_fail(data).revision}


def _decode_tick(_value: Any, data: bytes) -> Any:
    responses.decode_tick(data)
    return {}


def _decode_show(_value: Any, data: bytes) -> Any:
    response = responses.decode_get(data)
    task = response.task
    if task is None:
        return {"revision": response.revision, "task": None}
    result = None if task.result is None else int(task.result)
    fields = [STATE_NAMES[task.state], task.token, task.attempt, result]
    return {"revision": response.revision, "task": fields}


def _decode_list(_value: Any, data: bytes) -> Any:
    response = responses.decode_list(data)
    tasks = [_task_row(task) for task in response.tasks]
    return {"revision": response.revision, "tasks": tasks, "next": response.next_after}


def _task_row(task: Task) -> list[Any]:
    return [task.spec.id, task.created, STATE_NAMES[task.state], task.token, task.attempt]


def _decode_watch(_value: Any, data: bytes) -> Any:
    response = responses.decode_watch(data)
    events = [
        [each.revision, each.id, STATE_NAMES[each.state], each.token]
        if isinstance(each, TaskChange)
        else [each.revision, None, None, 0]
        for each in response.changes
    ]
    return {"events": events, "through": response.revision}


_DECODERS: Mapping[str, Callable[[Any, bytes], Any]] = {
    "submit": _decode_submit,
    "register": _decode_register,
    "report": _decode_report,
    "leave": _decode_change,
    "drain": _decode_change,
    "claim": _decode_claim,
    "extend": _decode_extend,
    "complete": _decode_change,
    "fail": _decode_fail,
    "cancel": _decode_change,
    "retry": _decode_change,
    "tick": _decode_tick,
    "show": _decode_show,
    "list": _decode_list,
    "watch": _decode_watch,
}
