"""The formats of edge sync reports and program health reports.

Reports are ordinary values in the configuration store. Other clients can write to the same keys, so
a malformed report is treated as absent. This module does no I/O.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Final, Literal, Self

from paxos.fleet.backlog import Backlog
from paxos.fleet.sync_status import SyncStatus
from statemachines.edge_config.client import json_value

Health = Literal["ok", "bad"]

DEADLINE_MIN_S: Final = 180.0
"""The least time that a rollout gives a site to become ready, and to answer a probe.

A program and its edge may each delay a report by about a minute. A longer soak time is also the
deadline.
"""

STALENESS_MAX_S: Final = 10 * 365 * 86_400
"""A staleness above this many seconds is reported as unknown."""


@dataclass(frozen=True, slots=True)
class EdgeReport:
    """An edge's report on its local copy of the configuration store.

    Attributes:
        sync_status: The sync status of the settings in the edge's scope.
        through: The cluster revision up to which the copy is complete.
        scope: The key prefixes that the edge replicates.
        received_ago_s: The seconds from when the edge received these settings until it reported.
        age: An upper bound on the copy's staleness when the edge reported, in seconds, or None if
            unknown.
        heartbeat: The longest interval between the edge's reports, in seconds. A report without
            it is from an edge that reports only changes.
        since: When the edge received these settings, in Unix time on the cluster's clock, if that
            was before its last restart. It takes precedence over ``received_ago_s``.
        stopped: Whether the edge wrote this report while it was shutting down.
        covers_all_keys: Whether ``sync_status`` covers all keys. Otherwise it covers only the
            keys that are paths.
        backlog: The commands that the site has sent, and that wait or were rejected.
        connection_id: The ID under which the nodes list the edge's connection; see
            ``paxos.net.edge_secret``. Empty for an edge of release 1.1.0 or earlier.
    """

    sync_status: SyncStatus
    through: int
    scope: tuple[str, ...]
    received_ago_s: float
    age: float | None
    heartbeat: float | None = None
    since: float | None = None
    stopped: bool = False
    covers_all_keys: bool = True
    backlog: Backlog = field(default_factory=Backlog)
    connection_id: str = ""

    def received_at(self, written_at: float) -> float:
        """Return when the edge received its settings, given the Unix time of this report."""
        return written_at - self.received_ago_s if self.since is None else self.since

    def is_offline(self, idle_s: float) -> bool:
        """Return whether the edge has stopped, or missed two heartbeats in ``idle_s`` seconds."""
        return self.stopped or (self.heartbeat is not None and idle_s > 2.5 * self.heartbeat)

    def encode(self) -> bytes:
        """Encode the report as a JSON value."""
        age = None if self.age is None or self.age > STALENESS_MAX_S else round(self.age, 1)
        return json_value(
            {
                "revision": self.sync_status.revision,
                "keys": self.sync_status.keys,
                "through": self.through,
                "scope": list(self.scope),
                "held": round(self.received_ago_s, 1),
                "age": age,
                "heartbeat": self.heartbeat,
                "since": self.since,
                "stopped": self.stopped,
                "any_key": self.covers_all_keys,
                "connection": self.connection_id,
                **({} if self.backlog == Backlog() else {"backlog": asdict(self.backlog)}),
            }
        )

    @classmethod
    def decode(cls, value: bytes) -> Self | None:
        """Decode a report. Return None if the value is not a valid edge report."""
        fields = _decode_fields(value)
        try:
            sync_status = SyncStatus(int(fields["revision"]), int(fields["keys"]))
            scope = tuple(map(str, fields["scope"]))
            age = fields["age"]
            if not scope:
                return None
            return cls(
                sync_status,
                int(fields["through"]),
                scope,
                float(fields["held"]),
                _optional_float(age),
                _optional_float(fields.get("heartbeat")),
                _optional_float(fields.get("since")),
                fields.get("stopped") is True,
                fields.get("any_key") is True,
                Backlog.from_json(fields["backlog"]) if "backlog" in fields else Backlog(),
                str(fields.get("connection", "")),
            )
        except KeyError, TypeError, ValueError, OverflowError:
            return None


@dataclass(frozen=True, slots=True)
class ProgramReport:
    """A program's report on its health and the settings it is running with.

    Attributes:
        health: "ok" or "bad".
        detail: A human-readable description of the program's health.
        running_values: The values in use, by setting name, such as ``{"cam-3/fps": 25}``. Names are
            relative to the site.
        probe: The revision of the latest probe of a rollout that the program has seen, or 0.
        uptime: The seconds since the program's process first reported. It is stored only with a
            probe, and is None if the report comes from a separate command.
    """

    health: Health = "ok"
    detail: str = ""
    running_values: Mapping[str, Any] = field(default_factory=dict)
    probe: int = 0
    uptime: float | None = None

    def encode(self) -> bytes:
        """Encode the report as a JSON value.

        Raises:
            RequestInvalid: A value in ``running_values`` is not JSON serializable.
        """
        fields = {"health": self.health, "detail": self.detail, "runs": dict(self.running_values)}
        answer = {"probe": self.probe, "uptime": self.uptime}
        return json_value(fields | (answer if self.probe else {}))

    @classmethod
    def decode(cls, value: bytes) -> Self | None:
        """Decode a report. Return None if the value is not a valid program report."""
        fields = _decode_fields(value)
        health, detail, running_values = (fields.get(name) for name in ("health", "detail", "runs"))
        if (
            health not in ("ok", "bad")
            or not isinstance(detail, str)
            or not isinstance(running_values, dict)
        ):
            return None
        probe, uptime = fields.get("probe"), fields.get("uptime")
        return cls(
            health,
            detail,
            running_values,
            probe if isinstance(probe, int) else 0,
            uptime if isinstance(uptime, int | float) and 0 <= uptime < STALENESS_MAX_S else None,
        )


def _optional_float(number: Any) -> float | None:
    return None if number is None else float(number)


def _decode_fields(value: bytes) -> dict[str, Any]:
    try:
        document = json.loads(value)
    except ValueError, RecursionError:
        return {}
    return document if isinstance(document, dict) else {}


def values_match(desired: object, actual: object) -> bool:
    """Return True if the running value equals the desired one. The string "25" equals 25 here."""
    return _normalize(desired) == _normalize(actual)


def _normalize(value: object) -> object:
    """Parse a string as JSON if possible. Return any other value unchanged."""
    if isinstance(value, str):
        try:
            return json.loads(value)
        except ValueError, RecursionError:
            return value
    return value
