"""The JSON representation of a membership configuration, used in node status documents.

Scripts depend on the field names, so fields may be added but never renamed or removed.
``Configuration`` validates the decoded result.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from paxos.core.config import Configuration, Governing, Member, Part
from paxos.core.consensus.quorum import Quorums, QuorumSets, QuorumSystem
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import Voter


def configuration_fields(active: Governing) -> dict[str, Any]:
    """Return the JSON fields of a configuration and of the first slot in which it is active."""
    configuration = active.configuration
    return {
        "version": configuration.version,
        "first": active.first,
        "feature": configuration.feature,
        "next_node": configuration.next_node,
        "holds_versions": configuration.holds_versions,
        "quorums": _quorum_fields(configuration.quorums),
        "members": [
            {
                "node": member.node,
                "incarnation": member.incarnation,
                "part": member.part.name.lower(),
                "url": member.url,
                "priority": member.priority,
            }
            for member in configuration.members
        ],
    }


def _quorum_fields(quorums: QuorumSystem) -> dict[str, Any]:
    if isinstance(quorums, Quorums):
        return {"phase1": quorums.phase1, "phase2": quorums.phase2}
    return {
        "phase1_sets": _encode_quorum_sets(quorums.phase1_sets),
        "phase2_sets": _encode_quorum_sets(quorums.phase2_sets),
    }


def _encode_quorum_sets(quorum_sets: frozenset[frozenset[Voter]]) -> list[list[int]]:
    return sorted(sorted(voter.node for voter in quorum) for quorum in quorum_sets)


def configuration_from_fields(fields: Mapping[str, Any]) -> Governing:
    """Decode a configuration, and the first slot in which it is active, from JSON fields.

    Raises:
        ConfigurationInvalid: The fields do not describe a valid configuration.
    """
    try:
        members = tuple(
            Member(
                int(each["node"]),
                int(each["incarnation"]),
                Part[each["part"].upper()],
                str(each["url"]),
                int(each["priority"]),
            )
            for each in fields["members"]
        )
        configuration = Configuration(
            int(fields["version"]),
            _decode_quorums(fields["quorums"], {m.node: m.voter for m in members if m.part}),
            members,
            int(fields["feature"]),
            int(fields["next_node"]),
            bool(fields.get("holds_versions")),
        )
        return Governing(int(fields["first"]), configuration)
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise ConfigurationInvalid(
            f"a node reported an invalid configuration: {error!r}"
        ) from error


def _decode_quorums(fields: Mapping[str, Any], voters: Mapping[int, Voter]) -> QuorumSystem:
    all_voters = frozenset(voters.values())
    if "phase1" in fields:
        return Quorums(all_voters, int(fields["phase1"]), int(fields["phase2"]))
    return QuorumSets(
        all_voters,
        _decode_quorum_sets(fields["phase1_sets"], voters),
        _decode_quorum_sets(fields["phase2_sets"], voters),
    )


def _decode_quorum_sets(
    quorum_sets: Any, voters: Mapping[int, Voter]
) -> frozenset[frozenset[Voter]]:
    return frozenset(frozenset(voters[node] for node in quorum) for quorum in quorum_sets)
