"""JSON fields and table rows for tasks and worker nodes.

The field names are a stable interface for scripts. Times are in UTC, amounts are decimal numbers,
and durations (fields ending in ``_s``) are in seconds.
"""

from __future__ import annotations

import base64
from typing import Any

from paxos.cli.output import format_bytes, value_fields
from paxos.cli.task.values import is_python_task, payload_text, progress_text, python_values
from paxos.input.quantities import MICRO, amount_text, duration_text, timestamp_text
from statemachines.task_log.format import (
    CLAIMED,
    DONE,
    LIVE,
    NODE_KINDS,
    NODE_STATES,
    POLICIES,
    READY,
    STATE_NAMES,
    Node,
    NodeChange,
    Stats,
    Task,
    TaskChange,
)

TASK_COLUMNS = ("id", "kind", "state", "node", "attempt", "priority", "age", "note")
NODE_COLUMNS = (
    *("node", "kind", "state", "used", "capacity", "queued", "claimed"),
    *("load", "speed", "price", "lease"),
)


def micros_to_number(millionths: int) -> int | float:
    """Convert millionths to a JSON number. Amounts below 10**9 keep all their digits."""
    whole, rest = divmod(millionths, MICRO)
    # Division gives the nearest float, and JSON prints its shortest round-trip form.
    return millionths / MICRO if rest else whole


def _format_timestamp(micros: int) -> str | None:
    return timestamp_text(micros) if micros else None


# --- tasks ----------------------------------------------------------------------------------------


def task_fields(task: Task) -> dict[str, Any]:
    """Return the fields for ``task show``, including the payload and result."""
    fields = summary_fields(task)
    del fields["payload_bytes"], fields["result_bytes"]
    for name, data in (("payload", task.spec.payload), ("result", task.result)):
        if data and is_python_task(task):  # MessagePack that is valid UTF-8 is still no text
            fields[f"{name}_base64"] = base64.b64encode(data).decode()
        else:
            fields |= _bytes_fields(name, data)
    return fields | (python_values(task) if is_python_task(task) else {})


def summary_fields(task: Task) -> dict[str, Any]:
    """Return the fields for ``task list``, with only the lengths of the payload and result."""
    spec = task.spec
    return {
        "id": spec.id,
        "kind": spec.kind,
        "state": STATE_NAMES[task.state],
        "node": task.node or None,
        "attempt": task.attempt,
        "attempts": spec.attempts,
        "token": task.token or None,
        "priority": spec.priority,
        "revision": task.revision,
        "created": task.created,
        "submitted": _format_timestamp(task.submitted),
        "changed": _format_timestamp(task.changed),
        "until": _format_timestamp(task.until),
        "not_before": _format_timestamp(spec.not_before),
        "deadline": _format_timestamp(spec.deadline),
        "backoff_s": micros_to_number(spec.backoff),
        "after": list(spec.depends_on),
        "missing": list(task.missing),
        "on": NODE_KINDS[spec.node_kind],
        "labels": dict(spec.labels),
        "demand": micros_to_number(spec.demand),
        "size": micros_to_number(spec.size),
        "data_on": spec.data_node or None,
        "data_size": spec.data_bytes,
        "policy": POLICIES[spec.policy],
        "group": spec.group or None,
        "on_failure": spec.on_failure or None,
        "parent": spec.parent or None,
        "hold": task.hold or None,
        "reason": task.reason or None,
        **_bytes_fields("progress", task.progress or None),
        "payload_bytes": payload_length(spec.payload),
        "result_bytes": None if task.result is None else payload_length(task.result),
    }


def payload_length(data: bytes | int) -> int:
    """Return the length of a payload or result. In a task listing, ``data`` may be the length."""
    return data if isinstance(data, int) else len(data)


def _bytes_fields(name: str, data: bytes | None) -> dict[str, str | None]:
    return {key.replace("value", name): text for key, text in value_fields(data).items()}


def task_row(task: Task, now: int) -> tuple[str, ...]:
    """Return a task's row for ``TASK_COLUMNS``, with ages relative to ``now``."""
    spec = task.spec
    return (
        spec.id,
        spec.kind,
        STATE_NAMES[task.state],
        task.node or "-",
        f"{task.attempt}/{spec.attempts}",
        str(spec.priority),
        duration_text(max(0, now - task.submitted)),
        task_note(task, now),
    )


def task_note(task: Task, now: int) -> str:
    """Return a short note about a task's current state."""
    if task.state == DONE:
        size = None if task.result is None else payload_length(task.result)
        return f"{format_bytes(size)} in {duration_text(max(0, task.changed - task.submitted))}"
    if task.hold:
        return f"waits for {task.hold}"
    if task.missing:
        others = f" and {len(task.missing) - 1} more" if len(task.missing) > 1 else ""
        return f"after {task.missing[0]}{others}"
    if task.state == CLAIMED:
        progress = f": {progress_text(task.progress)}" if task.progress else ""
        return f"lease {duration_text(max(0, task.until - now))}{progress}"
    if task.until:
        reason = f" ({task.reason})" if task.reason else ""
        return f"in {duration_text(max(0, task.until - now))}{reason}"
    if task.state == READY and not task.node:
        return "no node can run it now"
    return task.reason


def task_lines(task: Task, now: int) -> list[tuple[str, str]]:
    """Return (label, text) pairs that describe a task, without its result."""
    spec = task.spec
    constraints = [NODE_KINDS[spec.node_kind], *("=".join(label) for label in spec.labels)]
    lines = [
        ("task", spec.id),
        ("kind", spec.kind),
        ("group", spec.group),
        ("parent", spec.parent),
        ("on failure", spec.on_failure),
        ("state", f"{STATE_NAMES[task.state]} since {timestamp_text(task.changed)}"),
        ("note", task_note(task, now)),
        ("node", task.node),
        ("attempt", f"{task.attempt} of {spec.attempts}"),
        ("token", str(task.token or "")),
        ("priority", str(spec.priority)),
        ("submitted", f"{timestamp_text(task.submitted)} (revision {task.created})"),
        ("not before", _format_timestamp(spec.not_before) or ""),
        ("deadline", _format_timestamp(spec.deadline) or ""),
        ("after", " ".join(spec.depends_on)),
        ("on", " ".join(constraints)),
        ("size", amount_text(spec.size)),
        ("demand", amount_text(spec.demand)),
        ("data", f"{format_bytes(spec.data_bytes)} on {spec.data_node}" if spec.data_node else ""),
        ("policy", POLICIES[spec.policy]),
        ("reason", task.reason),
        ("payload", payload_text(task)),
    ]
    return [(label, text) for label, text in lines if text]


def stats_text(stats: Stats) -> str:
    """Format the task log's statistics as one line."""
    counts = zip(STATE_NAMES.values(), stats.states, strict=True)
    parts = [f"{count} {state}" for state, count in counts if count] or ["no task"]
    nodes = f"{stats.live_nodes} live nodes" if stats.live_nodes != 1 else "1 live node"
    unplaced_suffix = f", {stats.unplaced} unplaced" if stats.unplaced else ""
    return f"{', '.join(parts)}{unplaced_suffix}; {nodes}; revision {stats.revision}"


# --- changes --------------------------------------------------------------------------------------


def change_fields(change: TaskChange | NodeChange) -> dict[str, Any]:
    """Return a change's stable ``--json`` fields. "type" is "task" or "node"."""
    common_fields = {"revision": change.revision, "time": timestamp_text(change.time)}
    if isinstance(change, NodeChange):
        return common_fields | {
            "type": "node",
            "node": change.name,
            "kind": NODE_KINDS[change.kind],
            "state": NODE_STATES[change.state],
            "draining": change.drained,
        }
    return common_fields | {
        "type": "task",
        "id": change.id,
        "kind": change.kind,
        "state": STATE_NAMES[change.state],
        "node": change.node or None,
        "attempt": change.attempt,
        "token": change.token or None,
        "reason": change.reason or None,
        **_bytes_fields("progress", change.progress or None),
    }


def change_text(change: TaskChange | NodeChange) -> str:
    """Format a change as one line."""
    if isinstance(change, NodeChange):
        draining_suffix = ", draining" if change.drained else ""
        return (
            f"{change.revision}  node {change.name}  {NODE_STATES[change.state]}{draining_suffix}"
        )
    parts = [str(change.revision), change.id, STATE_NAMES[change.state]]
    if change.node:
        parts.append(f"on {change.node}")
    if change.attempt:
        parts.append(f"attempt {change.attempt}, token {change.token}")
    if change.reason:
        parts.append(f"({change.reason})")
    if change.progress:
        parts.append(progress_text(change.progress))
    return "  ".join(parts)


# --- nodes ----------------------------------------------------------------------------------------


def node_fields(node: Node) -> dict[str, Any]:
    """Return a node's stable ``--json`` fields."""
    spec = node.spec
    return {
        "node": spec.name,
        "kind": NODE_KINDS[spec.kind],
        "state": NODE_STATES[node.state],
        "draining": node.drained,
        "registration": node.registration,
        "until": _format_timestamp(node.until),
        "capacity": micros_to_number(spec.capacity),
        "used": micros_to_number(node.committed),
        "queued": node.queued,
        "claimed": node.claimed,
        "load": micros_to_number(node.load),
        "backlog": micros_to_number(node.backlog),
        "labels": dict(spec.labels),
        "speed": micros_to_number(spec.speed),
        "price": micros_to_number(spec.price),
        "energy": [micros_to_number(coefficient) for coefficient in spec.energy],
        "delay_s": micros_to_number(spec.delay),
        "bandwidth": spec.bandwidth,
    }


def node_row(node: Node, now: int) -> tuple[str, ...]:
    """Return a node's row for ``NODE_COLUMNS``."""
    spec = node.spec
    live = node.state == LIVE
    state = "draining" if live and node.drained else NODE_STATES[node.state]
    return (
        spec.name,
        NODE_KINDS[spec.kind],
        state,
        amount_text(node.committed),
        amount_text(spec.capacity),
        str(node.queued),
        str(node.claimed),
        amount_text(node.load),
        amount_text(spec.speed),
        amount_text(spec.price),
        duration_text(max(0, node.until - now)) if live else "-",
    )
