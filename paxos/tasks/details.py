"""The details of a task and of its result: JSON that accompanies the payload.

Payloads and results keep the format of earlier releases, which omits the fields of a record that
equal their defaults. The details hold the sender's schemas, from which the receiver restores those
fields, so that a changed default changes no value.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from paxos.tasks.legacy_origin import LegacyOrigin
from paxos.tasks.origin import Origin, decode_origin
from statemachines.typed.interface import Convert, make_default_adder


class Details(NamedTuple):
    """Decoded details.

    Attributes:
        origin: The submitted function's module, unless it is a stub or has an explicit kind.
        timeout_s: The timeout that was set for this call, if any.
        default_adders: Adds the sender's defaults to a value, by parameter name or "return".
        zones: The time zones of a result; see ``statemachines.typed.values.zones.split_zones``.
    """

    origin: Origin | LegacyOrigin | None
    timeout_s: float | None
    default_adders: Mapping[str, Convert]
    zones: str


def encode_details(
    schemas: Mapping[str, Any],
    origin: Origin | LegacyOrigin | None = None,
    timeout_s: float | None = None,
    zones: str = "",
) -> bytes:
    """Encode details. They are never empty, which tells a worker that results may have some too."""
    fields = {"origin": origin, "timeout": timeout_s, "schemas": schemas, "zones": zones}
    return json.dumps({k: v for k, v in fields.items() if v}, separators=(",", ":")).encode()


@lru_cache(maxsize=256)
def decode_details(data: bytes) -> Details:
    """Decode details, and ignore the fields of later releases."""
    fields = json.loads(data or b"{}")
    return Details(
        decode_origin(fields.get("origin")),
        fields.get("timeout"),
        {name: make_default_adder(schema) for name, schema in fields.get("schemas", {}).items()},
        fields.get("zones", ""),
    )
