"""The versions of typed and versioned state machines across a cluster, from its status document."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple


class MachineVersions(NamedTuple):
    """One state machine's versions.

    Attributes:
        name: The state machine.
        latest: Its status on the reachable node that has applied the most.
        supported: The oldest and newest version in the code of each reachable node.
        unreachable: The members whose code is unknown. Witnesses are not included.
        migration_error: Why the leader's trial of the migration failed, or empty.
    """

    name: str
    latest: Mapping[str, Any]
    supported: Mapping[int, tuple[int, int]]
    unreachable: list[int]
    migration_error: str

    @property
    def newest(self) -> int:
        """The newest version in the code of any reachable node."""
        return max(newest for _, newest in self.supported.values())

    def __str__(self) -> str:
        nodes: dict[tuple[int, int], list[str]] = {}
        for node, versions in self.supported.items():
            nodes.setdefault(versions, []).append(str(node))
        code = " and ".join(
            f"{_range(*versions)} on node{'s' * (len(ids) > 1)} {', '.join(ids)}"
            for versions, ids in nodes.items()
        )
        version = self.latest["version"]
        state = "not used yet" if version is None else f"version {version} in force"
        return f"state machine {self.name}: {state}; the code supports {code}"


def _range(oldest: int, newest: int) -> str:
    return str(newest) if oldest == newest else f"{oldest}-{newest}"


def machine_versions(document: Mapping[str, Any]) -> Iterator[MachineVersions]:
    """Yield the versions of each state machine that a reachable node reports."""
    nodes = [n for n in document["nodes"] if n["reachable"] and n["part"] != "witness"]
    members = (document["configuration"] or {}).get("members", ())
    heard = {node["node"] for node in nodes}
    unreachable = [m["node"] for m in members if m["part"] != "witness" and m["node"] not in heard]
    reports = {node["node"]: node.get("machines") or {} for node in nodes}
    by_progress = sorted(nodes, key=lambda node: node["applied_through"])
    for name in sorted({name for report in reports.values() for name in report}):
        found = [reports[n["node"]][name] for n in by_progress if name in reports[n["node"]]]
        supported = {
            node: (report[name]["oldest"], report[name]["newest"]) if name in report else (1, 1)
            for node, report in reports.items()
        }
        latest = {
            **found[-1],
            "disabled": sorted({each for status in found for each in status["disabled"]}),
        }
        error = next((each["migration_error"] for each in found if each["migration_error"]), "")
        yield MachineVersions(name, latest, supported, unreachable, error)
