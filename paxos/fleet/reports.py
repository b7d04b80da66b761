"""What sites report: an edge what it holds, programs how they are and what they run.

Owns these documents, which are ordinary values in the configuration. Others can write there too, so
whatever is no report is read as none. Pure.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Literal, Self

from paxos.fleet.sync_status import SyncStatus
from statemachines.edge_config.client import json_value

Health = Literal["ok", "bad"]

OLD_S: Final = 10 * 365 * 86_400
"""An age above this says that nobody knows it."""


@dataclass(frozen=True, slots=True)
class EdgeReport:
    """What an edge holds.

    Attributes:
        holding: The settings in its scope.
        through: Its copy has everything up to this revision of the cluster.
        scope: Prefixes of the keys that it follows.
        held: For how many seconds it had them when it reported.
        age: How old its copy was then, at most and in seconds; None if that was not known.
    """

    holding: SyncStatus
    through: int
    scope: tuple[str, ...]
    held: float
    age: float | None

    def packed(self) -> bytes:
        """Return it as a value."""
        age = None if self.age is None or self.age > OLD_S else round(self.age, 1)
        return json_value(
            {
                "revision": self.holding.revision,
                "keys": self.holding.keys,
                "through": self.through,
                "scope": list(self.scope),
                "held": round(self.held, 1),
                "age": age,
            }
        )

    @classmethod
    def unpacked(cls, value: bytes) -> Self | None:
        """Return what a value says; None if it is no such report."""
        fields = _fields(value)
        try:
            holding = SyncStatus(int(fields["revision"]), int(fields["keys"]))
            scope = tuple(map(str, fields["scope"]))
            age = fields["age"]
            if not scope:
                return None
            return cls(
                holding,
                int(fields["through"]),
                scope,
                float(fields["held"]),
                None if age is None else float(age),
            )
        except (KeyError, TypeError, ValueError, OverflowError):
            return None


@dataclass(frozen=True, slots=True)
class ProgramReport:
    """How a program on a site is.

    Attributes:
        health: "ok" or "bad".
        detail: More about that, for people.
        runs: By setting what it runs, such as ``{"cam-3/fps": 25}``; names begin below the site.
    """

    health: Health = "ok"
    detail: str = ""
    runs: Mapping[str, Any] = field(default_factory=dict)

    def packed(self) -> bytes:
        """Return it as a value.

        Raises:
            RequestInvalid: Something that it runs is not JSON.
        """
        return json_value({"health": self.health, "detail": self.detail, "runs": dict(self.runs)})

    @classmethod
    def unpacked(cls, value: bytes) -> Self | None:
        """Return what a value says; None if it is no such report."""
        fields = _fields(value)
        health, detail, runs = (fields.get(name) for name in ("health", "detail", "runs"))
        if health not in ("ok", "bad") or not isinstance(detail, str) or not isinstance(runs, dict):
            return None
        return cls(health, detail, runs)


def _fields(value: bytes) -> dict[str, Any]:
    try:
        document = json.loads(value)
    except (ValueError, RecursionError):
        return {}
    return document if isinstance(document, dict) else {}


def is_same(wanted: object, runs: object) -> bool:
    """Whether a program runs what is wanted: 25 and the text "25" are the same here."""
    return _meant(wanted) == _meant(runs)


def _meant(value: object) -> object:
    """Return a value as JSON has it; a text as the number or other document that it spells."""
    if isinstance(value, str):
        try:
            return json.loads(value)
        except (ValueError, RecursionError):
            return value
    return value
