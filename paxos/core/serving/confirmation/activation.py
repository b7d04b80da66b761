"""The decision whether responses wait for confirmation.

A new cluster's default follows from its bootstrap configuration. Setting it with a first command
would be unreliable: that command could be lost in a failover, and would shift the session IDs. A
smaller write quorum does not change the setting, because no guarantee should end as a side effect.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from paxos.core.config import Configuration
from paxos.core.ids import Voter

AFTER_RESTART_S = 300.0
"""How long a restart counts. It may have changed a variable that no fingerprint shows."""

ALWAYS_REASON = "the policy requires it"
"""``paxos doctor`` recognizes this text in the status of any release."""


class Presence(NamedTuple):
    """What is known of a reachable member, or of this node."""

    has_same_code: bool
    has_restarted: bool
    is_in_dispute: bool


def reason_to_confirm(
    configurations: Iterable[Configuration], me: Voter, present: Mapping[Voter, Presence]
) -> str:
    """Return why this node may run other code than a quorum, or "" if nothing suggests it.

    ``configurations`` are those of all unconfirmed slots, because removed voters still confirm the
    last slots that they govern.
    """
    return next(filter(None, (_reason_among(each, me, present) for each in configurations)), "")


def _reason_among(
    configuration: Configuration, me: Voter, present: Mapping[Voter, Presence]
) -> str:
    for voter in (me, *configuration.voters):
        if (each := present.get(voter)) is None:
            return f"node {voter.node} is absent"
        if each.is_in_dispute:
            return f"node {voter.node} reports a disagreement"
        if each.has_restarted:
            return f"node {voter.node} has started recently"
        if not each.has_same_code and voter in configuration.full_voters:
            return f"node {voter.node} runs other code"
    return ""
