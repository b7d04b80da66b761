"""The details of a task and of its result: JSON that accompanies the payload.

A payload or result omits the fields of a record that equal their defaults. The details hold the
sender's schemas, from which the receiver restores those fields, so that a changed default changes
no value.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from paxos.tasks.legacy_origin import LegacyOrigin
from paxos.tasks.origin import Origin, decode_origin
from statemachines.typed.interface import Convert, make_default_adder

_TRACE_PREFIX = b'{"traceparent":"'


class Details(NamedTuple):
    """Decoded details.

    Attributes:
        origin: The submitted function's module, unless it is a stub or has an explicit kind.
        timeout_s: The timeout that was set for this call, if any.
        default_adders: Adds the sender's defaults to a value, by parameter name or "return".
        zones: The time zones of a result; see ``statemachines.typed.values.zones.split_zones``.
        timeout_kind: The kind that ``timeout_s`` is for, if the task has a reaction. That gets the
            same details, and must not inherit the timeout that may have killed the task.
    """

    origin: Origin | LegacyOrigin | None
    timeout_s: float | None
    default_adders: Mapping[str, Convert]
    zones: str
    timeout_kind: str


def encode_details(
    schemas: Mapping[str, Any],
    origin: Origin | LegacyOrigin | None = None,
    timeout_s: float | None = None,
    zones: str = "",
    timeout_kind: str = "",
) -> bytes:
    """Encode details. They are never empty, which tells a worker that results may have some too."""
    fields = {"origin": origin, "timeout": timeout_s, "schemas": schemas, "zones": zones}
    fields["timeout_kind"] = timeout_s and timeout_kind
    return json.dumps({k: v for k, v in fields.items() if v}, separators=(",", ":")).encode()


def add_traceparent(details: bytes, traceparent: str) -> bytes:
    """Add the submitter's W3C ``traceparent`` as the first field."""
    separator = b"" if details == b"{}" else b","
    return b'%b%b"%b%b' % (_TRACE_PREFIX, traceparent.encode(), separator, details[1:])


def split_traceparent(data: bytes) -> tuple[str, bytes]:
    """Return the submitter's ``traceparent``, or "", and the other details."""
    if not data.startswith(_TRACE_PREFIX):
        return "", data
    traceparent, _, rest = data.removeprefix(_TRACE_PREFIX).partition(b'"')
    return traceparent.decode(errors="replace"), b"{" + rest.removeprefix(b",")


def decode_details(data: bytes) -> Details:
    """Decode details, and ignore the fields of later releases."""
    # A traceparent is unique, so it would defeat the cache.
    return _decode(split_traceparent(data)[1] if data.startswith(_TRACE_PREFIX) else data)


@lru_cache(maxsize=256)
def _decode(data: bytes) -> Details:
    fields = json.loads(data or b"{}")
    return Details(
        decode_origin(fields.get("origin")),
        fields.get("timeout"),
        {name: make_default_adder(schema) for name, schema in fields.get("schemas", {}).items()},
        fields.get("zones", ""),
        fields.get("timeout_kind", ""),
    )
