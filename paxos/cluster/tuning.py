"""Tuning keys from arguments, flags and variables, which override those of ``cluster.toml``."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from paxos.cluster.model import ClusterFile


@dataclass(frozen=True, slots=True)
class Tuning:
    """The overrides of one node.

    Attributes:
        values: The validated value of each key that is overridden.
    """

    values: Mapping[str, Any] = field(default_factory=dict)

    def apply(self, file: ClusterFile) -> ClusterFile:
        """Return ``file`` with the overrides. The result must never be written back."""
        for name in ("limits", "timing", "serving"):
            table = getattr(file, name)
            changes = {key: self.values[key] for key in asdict(table) if key in self.values}
            file = replace(file, **{name: replace(table, **changes)})
        return file


def read_tuning(settings: Mapping[str, object] | None) -> Tuning:
    """Return the overrides that the ``settings`` argument gives."""
    return Tuning(dict(settings or {}))
