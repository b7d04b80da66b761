"""A task's payload, result and progress, in the form in which commands print them.

The task log stores bytes. Those of a Python task are MessagePack, in which the number 55 is the
same byte as the text ``7``. So they are decoded, without the task's code, and shown as JSON.
"""

from __future__ import annotations

import base64
import codecs
import json
import math
from contextlib import suppress
from datetime import date, time
from typing import Any

from paxos.cli.output import unlimited_digits, value_text
from paxos.tasks.details import decode_details
from paxos.tasks.payload import decode_with_zones
from statemachines.task_log.format import Task
from statemachines.typed.interface import (
    DEFAULT_VALUE_MARKER,
    call_with_stack,
    from_bytes,
    join_zones,
)

# The low-level API accepts any bytes, also as details. Those are then shown undecoded.
_DECODING_ERRORS = (TypeError, ValueError, AttributeError, LookupError, RecursionError)


def is_python_task(task: Task) -> bool:
    """Whether a Python function has submitted or run the task. Only those write details."""
    return bool(task.spec.details or task.result_details)


def python_values(task: Task) -> dict[str, Any]:
    """Return a task's ``arguments`` and ``return_value`` as JSON data, as far as it has them."""
    spec, values = task.spec, {}
    # A stored Python task may have no details, but its payload is still a map.
    if not is_python_task(task) and (spec.keeps_id or not spec.payload):
        return {}
    with suppress(*_DECODING_ERRORS):
        arguments = decode_with_zones(spec.payload) if spec.payload else {}
        values["arguments"] = {
            name: _complete(name, value, spec.details) for name, value in arguments.items()
        }
    if task.result is not None and (values or is_python_task(task)):
        with suppress(*_DECODING_ERRORS):
            result = join_zones(from_bytes(task.result), decode_details(task.result_details).zones)
            values["return_value"] = _complete("return", result, task.result_details)
    return values


def payload_text(task: Task) -> str:
    """Return a task's payload for display."""
    return _decoded_text(task, "arguments") or value_text(task.spec.payload)


def result_text(task: Task) -> str:
    """Return a finished task's result for display."""
    return _decoded_text(task, "return_value") or value_text(task.result)


def progress_text(progress: bytes) -> str:
    """Return a progress message, whose size limit may have split its last character."""
    with suppress(UnicodeDecodeError):
        progress = codecs.getincrementaldecoder("utf-8")().decode(progress).encode() or progress
    return value_text(progress)


def _decoded_text(task: Task, name: str) -> str:
    if name not in (values := python_values(task)):
        return ""
    with unlimited_digits():
        text = json.dumps(values[name], ensure_ascii=False)
    text = text.encode(errors="backslashreplace").decode()  # a lone surrogate
    return text if is_python_task(task) else f"{text} (read as MessagePack)"


def _complete(name: str, plain: Any, details: bytes) -> Any:
    """Return JSON data with the fields that were omitted because they equal their defaults."""
    if (add_defaults := decode_details(details).default_adders.get(name)) is not None:
        plain = add_defaults(plain)
    return call_with_stack(_to_json, plain)


def _to_json(plain: Any) -> Any:
    match plain:
        case dict():
            return {k.removeprefix(DEFAULT_VALUE_MARKER): _to_json(v) for k, v in plain.items()}
        case tuple():
            return list(map(_to_json, plain))
        case None | int() | str():
            return plain
        case float() if math.isfinite(plain):
            return plain
        case bytes():
            return {"base64": base64.b64encode(plain).decode()}
        case date() | time():
            return plain.isoformat()
    return str(plain)  # this hides the content of a secret
