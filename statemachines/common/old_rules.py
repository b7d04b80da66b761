"""The way from a built-in state machine to the rules below ``FEATURE_MIN``.

The stamp of an old slot carries those rules, so they also reach a machine that a user has
subclassed, or has put inside another one. ``paxos.upgrade.built_in`` implements them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from paxos.core.errors import CommandUnreadable
from paxos.core.state_machine import Stamp

STAMP_ATTRIBUTE = "_old_rules"


class OldRules(Protocol):
    """One function for each method of a built-in state machine that takes a stamp."""

    def apply_config(self, machine: Any, command: bytes, at: Stamp) -> bytes:
        """Replaces ``EdgeConfig.apply``."""

    def apply_all_config(
        self, machine: Any, commands: Sequence[bytes], at: Stamp
    ) -> list[bytes | Exception]:
        """Replaces ``EdgeConfig.apply_all``."""

    def pass_config_time(self, machine: Any, at: Stamp) -> None:
        """Replaces ``EdgeConfig.pass_time``."""

    def apply_copy(self, machine: Any, command: bytes, at: Stamp) -> bytes:
        """Replaces ``ConfigCopy.apply``."""

    def apply_tasks(self, machine: Any, command: bytes, at: Stamp) -> bytes:
        """Replaces ``TaskLog.apply``."""

    def pass_tasks_time(self, machine: Any, at: Stamp) -> None:
        """Replaces ``TaskLog.pass_time``."""


def old_rules(at: Stamp) -> OldRules:
    """Return the rules for a stamp below ``FEATURE_MIN``.

    Raises:
        CommandUnreadable: It has none. That stops a node, because today's rules could give another
            result than the client has seen.
    """
    rules: OldRules | None = getattr(at, STAMP_ATTRIBUTE, None)
    if rules is None:
        raise CommandUnreadable(
            f"the stamp has feature level {at.feature}, but not the rules of that level: pass on"
            " the stamp that the node gave, or one from its moved_to()"
        )
    return rules
