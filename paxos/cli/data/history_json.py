"""The JSON that ``paxos inspect`` prints for states and commands.

Scripts depend on it, so it cannot become the exact form of ``shapes``.
"""

from __future__ import annotations

import base64
import dataclasses
import math
from collections import deque
from collections.abc import Callable, Mapping
from datetime import date, time
from enum import Enum
from functools import partial
from typing import Any

from paxos.archive.history import LoggedCommand
from paxos.cli.output import unlimited_digits


def command_to_json(logged: LoggedCommand) -> dict[str, Any]:
    """Return the fields of a command, and the name of its class."""
    name = None if isinstance(logged.command, bytes | None) else type(logged.command).__name__
    return {**to_json(logged), "name": name}


def to_json(value: Any, convert_other: Callable[[Any], Any] = str) -> Any:
    """Return a value of a typed state machine as JSON data. The conversion is one way."""
    if isinstance(value, Enum):
        return value.name
    if value is None or isinstance(value, str | int):
        return value
    if isinstance(value, float) and math.isfinite(value):  # JSON has no NaN or infinity
        return value
    if isinstance(value, bytes):
        return {"$base64": base64.b64encode(value).decode()}
    convert = to_json if convert_other is str else partial(to_json, convert_other=convert_other)
    if dataclasses.is_dataclass(value):
        return {f.name: convert(getattr(value, f.name)) for f in dataclasses.fields(value)}
    if hasattr(type(value), "model_fields"):  # a pydantic model
        return convert(dict(value))
    if isinstance(value, Mapping):
        pairs = [(convert(key), convert(item)) for key, item in value.items()]
        # Different keys can print alike: two secrets, or a date and its text. The output also
        # replaces each surrogate with "?".
        names = {key.encode(errors="replace") for key, _ in pairs if isinstance(key, str)}
        return dict(pairs) if len(names) == len(pairs) else pairs
    if isinstance(value, set | frozenset):
        with unlimited_digits():
            return sorted(map(convert, value), key=repr)
    if isinstance(value, list | tuple | deque):
        return [convert(item) for item in value]
    return value.isoformat() if isinstance(value, date | time) else convert_other(value)
