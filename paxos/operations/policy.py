"""Diagnostics of the differences between a node's settings and the policy in force."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from paxos.input.quantities import duration_text

_Finding = tuple[str, str, bool]
"""The fields of a ``Diagnostic``."""


def check_policy(document: Mapping[str, Any]) -> Iterator[_Finding]:
    """Yield the findings for one node's status.

    One is urgent if protection is lost, or if the settings promise more than the cluster does.
    """
    if policy := document.get("policy"):
        is_witness = document["part"] == "witness"
        members = len((document["configuration"] or {}).get("members", ()))
        yield from _check_settings(policy, is_witness=is_witness, members=members)


def count_policy_problems(policy: Mapping[str, Any], *, is_witness: bool, members: int) -> int:
    """Return the number of urgent findings for the ``policy`` field of a node's status."""
    findings = _check_settings(policy, is_witness=is_witness, members=members)
    return sum(is_urgent for _, _, is_urgent in findings)


def _check_settings(
    policy: Mapping[str, Any], *, is_witness: bool, members: int
) -> Iterator[_Finding]:
    if not is_witness:
        yield from _check_archive_setting(policy)
    for name, effect in policy["lost"].items():
        if name != "peers" or members > 1:
            remedy = f"restart it with the setting, or accept that: `paxos policy --forget {name}`"
            yield f"it has lost the setting {name}, so {effect}", remedy, True
    for variable, intended in policy["misspelled"].items():
        is_unprotected = intended == "PAXOS_ARCHIVE" and not policy["archive"]
        yield (
            f"{variable} is not a setting, and has no effect",
            f"rename it to {intended}, or unset it",
            is_unprotected or intended.startswith(("PAXOS_SECRET", "PAXOS_TLS_")),
        )
    for variable, reason in policy.get("ignored", {}).items():
        # An operator who sets PAXOS_HTTP_VALUES probably means to hide them.
        remedy = "correct or unset it, and restart the node"
        yield f"it ignores {variable}: {reason}", remedy, variable == "PAXOS_HTTP_VALUES"
    for task, reason in policy["errors"].items():
        # The node itself obeys and remembers what it cannot replicate.
        yield reason, "see docs/operate/backup.md#the-policy", task != "proposal"


def _check_archive_setting(policy: Mapping[str, Any]) -> Iterator[_Finding]:
    location, own = policy["archive"], policy["own_archive"]
    if not own:
        if location:
            yield (
                f"it has no archive setting, and uses the cluster's: {location}",
                "set PAXOS_ARCHIVE, with which empty nodes find the archive after a total loss",
                False,
            )
    elif own["location"] != location:
        in_force = f"archives to {location}" if location else "has its archive turned off"
        yield (
            f"its archive setting is {own['location']}, but the cluster {in_force}",
            f"correct PAXOS_ARCHIVE, or run `paxos policy --archive {own['location']}`",
            not (location and own["is_overridden"]),
        )
    elif own["retention_s"] != policy["retention_s"]:
        wanted, kept = (duration_text(each["retention_s"] * 1_000_000) for each in (own, policy))
        yield (
            f"its retention setting is {wanted}, but the cluster keeps {kept}",
            f"correct PAXOS_ARCHIVE, or run `paxos policy --retention {wanted}`",
            own["retention_s"] > policy["retention_s"],
        )
