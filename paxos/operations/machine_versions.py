"""The versions of typed and versioned state machines across a cluster, from its status document."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from paxos.net.status import format_nodes

ON_HOLD_MESSAGE = "new state machine versions are on hold until `paxos upgrade --release`"


class MachineVersions(NamedTuple):
    """One state machine's versions.

    Attributes:
        name: The state machine.
        latest: Its status on the reachable node that has applied the most.
        supported: The oldest and newest version in the code of each reachable node.
        unreachable: The members whose code is unknown. Witnesses are not included.
        migration_error: Why a rehearsal of the migration failed, or empty.
        rehearsed_nodes: The reachable nodes that have rehearsed the newest version successfully.
    """

    name: str
    latest: Mapping[str, Any]
    supported: Mapping[int, tuple[int, int]]
    unreachable: list[int]
    migration_error: str
    rehearsed_nodes: tuple[int, ...] = ()

    @property
    def newest(self) -> int:
        """The newest version in the code of any reachable node."""
        return max(newest for _, newest in self.supported.values())

    def __str__(self) -> str:
        if self.latest["version"] == 0:
            deployed_nodes = format_nodes(sorted(self.supported))
            return f"state machine {self.name}: not added yet; deployed on {deployed_nodes}"
        nodes: dict[tuple[int, int], list[int]] = {}
        for node, versions in self.supported.items():
            nodes.setdefault(versions, []).append(node)
        code = " and ".join(
            f"{_format_version_range(*versions)} on {format_nodes(sorted(ids))}"
            for versions, ids in nodes.items()
        )
        version = self.latest["version"]
        state = "not used yet" if version is None else f"version {version} in force"
        rehearsed_nodes = (
            f"; rehearsed on {format_nodes(sorted(self.rehearsed_nodes))}"
            if self.rehearsed_nodes
            else ""
        )
        return f"state machine {self.name}: {state}; the code supports {code}{rehearsed_nodes}"


def _format_version_range(oldest: int, newest: int) -> str:
    return str(newest) if oldest == newest else f"{oldest}-{newest}"


def machine_versions(document: Mapping[str, Any]) -> Iterator[MachineVersions]:
    """Yield the versions of each state machine that a reachable node reports."""
    nodes = [n for n in document["nodes"] if n["reachable"] and n["part"] != "witness"]
    members = (document["configuration"] or {}).get("members", ())
    reachable = {node["node"] for node in nodes}
    unreachable = [
        m["node"] for m in members if m["part"] != "witness" and m["node"] not in reachable
    ]
    reports = {node["node"]: node.get("machines") or {} for node in nodes}
    nodes_by_progress = sorted(nodes, key=lambda node: node["applied_through"])
    for name in sorted({name for report in reports.values() for name in report}):
        statuses = [
            reports[n["node"]][name] for n in nodes_by_progress if name in reports[n["node"]]
        ]
        supported = {
            node: (report[name]["oldest"], report[name]["newest"]) if name in report else (1, 1)
            for node, report in reports.items()
            if name in report or statuses[-1]["version"] != 0
        }
        latest = {
            **statuses[-1],
            "disabled": sorted({each for status in statuses for each in status["disabled"]}),
            "skipped_migrations": sorted(
                {each for status in statuses for each in status.get("skipped_migrations", ())}
            ),
        }
        error = next((each["migration_error"] for each in statuses if each["migration_error"]), "")
        newest = max(each["newest"] for each in statuses)
        rehearsed_nodes = [
            n for n, each in reports.items() if each.get(name, {}).get("rehearsed") == newest
        ]
        yield MachineVersions(name, latest, supported, unreachable, error, tuple(rehearsed_nodes))
