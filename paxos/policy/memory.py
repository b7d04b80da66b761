"""What a node remembers of the policy and of its own settings, and the file that holds it.

The log alone is not enough. A restarted node may not have applied the latest change yet, and a
witness applies nothing.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path

from paxos.core.serving.policy import (
    ARCHIVE,
    FORGOTTEN,
    INHERITED,
    Policy,
    Rule,
    decode_policy,
    policy_command,
)
from paxos.core.state_machine import CommandFailed
from paxos.storage.disk import (
    write_atomically,
)

POLICY_FILE = "policy"


@dataclass(frozen=True, slots=True)
class PolicyMemory:
    """The state of one node.

    Attributes:
        replicated: The newest policy of the cluster that the node has seen.
        pending: The rules of the node's present and earlier settings that ``replicated`` lacks.
        settings: The names of the local settings that the node has had, and should still have.
    """

    replicated: Policy = field(default_factory=Policy)
    pending: frozenset[Rule] = frozenset()
    settings: frozenset[str] = frozenset()

    @property
    def in_force(self) -> Policy:
        """The stricter of the cluster's policy and the node's own rules."""
        return self.replicated.tightened(self.pending)

    def updated(self, policy: Policy, rules: Collection[Rule]) -> PolicyMemory:
        """Return the state after seeing a policy, with ``rules`` from the present settings."""
        known = self.replicated
        latest = policy if policy.slot > known.slot else known
        earlier = self.pending
        if _has_archive(rules):  # the present setting replaces a location that is not replicated
            earlier = frozenset(rule for rule in earlier if rule.kind != ARCHIVE)
        pending = latest.missing({*earlier, *rules})
        if not _has_archive(pending):
            pending |= latest.missing(Rule(ARCHIVE, each) for each in latest.values(INHERITED))
        added = latest.rules - known.rules
        forgotten = {rule.value.split(" ")[0] for rule in added if rule.kind == FORGOTTEN}
        return PolicyMemory(latest, pending, self.settings - forgotten)


def _has_archive(rules: Collection[Rule]) -> bool:
    return any(rule.kind == ARCHIVE for rule in rules)


def decode_memory(data: bytes) -> PolicyMemory:
    """Parse the file.

    Raises:
        ValueError: It is corrupt.
    """
    try:
        fields = json.loads(data)
        replicated, pending = (
            fields[name].encode(errors="surrogateescape") for name in ("replicated", "pending")
        )
        return PolicyMemory(
            decode_policy(replicated),
            Policy().after(pending, 0).rules,
            frozenset(map(str, fields["settings"])),
        )
    except (CommandFailed, LookupError, TypeError, AttributeError, RecursionError) as error:
        raise ValueError(repr(error)) from error


def write_memory(directory: Path, memory: PolicyMemory) -> None:
    """Replace the file in a node's data directory, atomically and durably.

    Raises:
        OSError: The write failed. The previous contents are intact.
    """
    fields = {
        "replicated": memory.replicated.encoded.decode(errors="surrogateescape"),
        "pending": policy_command(propose=memory.pending).decode(errors="surrogateescape"),
        "settings": sorted(memory.settings),
    }
    write_atomically(directory / POLICY_FILE, [json.dumps(fields).encode()])
