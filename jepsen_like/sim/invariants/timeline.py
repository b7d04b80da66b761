"""Invariant 8 for membership changes: the active configuration of each slot.

This reference timeline is derived only from the ledger's chosen values, in slot order. Each node's
own configuration history is checked against the timeline.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable

from jepsen_like.sim.coverage import CoverageCounters
from jepsen_like.sim.invariants.quorums import require_intersection
from jepsen_like.sim.invariants.violation import require
from paxos.core.config import Configuration, Configurations, Governing, Part
from paxos.core.consensus.value import Value
from paxos.core.ids import Slot, Voter


class ConfigurationTimeline:
    """All chosen membership configurations, including those not yet active.

    Args:
        initial: The bootstrap configuration, active from slot 1.
        alpha: Number of slots after which a chosen change takes effect.
        coverage: The coverage counters.

    Attributes:
        alpha: Number of slots after which a chosen change takes effect.
        latest: The latest chosen configuration, which may not be active yet.
        latest_start_slot: The first slot of ``latest``.
    """

    def __init__(self, initial: Configuration, alpha: int, coverage: CoverageCounters) -> None:
        require_intersection(initial)
        self.alpha = alpha
        self.latest = initial
        self.latest_start_slot: Slot = 1
        self._coverage = coverage
        self._history = [Governing(1, initial)]
        self._first_slots = [1]

    def at(self, slot: Slot) -> Configuration:
        """Return the configuration that is active at ``slot``."""
        if slot >= self.latest_start_slot:
            return self.latest
        return self._history[bisect_right(self._first_slots, slot) - 1].configuration

    def active_configurations(self, through: Slot) -> tuple[Governing, ...]:
        """Return the configurations that are active in the ``alpha`` slots after ``through``.

        Each is paired with the first slot in which it is active.
        """
        if through + 1 >= self.latest_start_slot:
            return (self._history[-1],)
        start = bisect_right(self._first_slots, through + 1) - 1
        return tuple(self._history[start : bisect_right(self._first_slots, through + self.alpha)])

    def live_configurations(self, decided_through: Slot) -> tuple[Configuration, ...]:
        """Return the configurations of the ``alpha`` slots after ``decided_through``."""
        if decided_through + 1 >= self.latest_start_slot:
            return (self.latest,)
        return tuple(each.configuration for each in self.active_configurations(decided_through))

    def configurations_since(self, slot: Slot) -> list[Configuration]:
        """Return the configurations that are active at or after ``slot``."""
        start = bisect_right(self._first_slots, slot) - 1
        return [each.configuration for each in self._history[start:]]

    @property
    def history(self) -> list[Governing]:
        """Every configuration that was chosen, with its first slot."""
        return self._history

    def first_slot_of(self, configuration: Configuration) -> Slot | None:
        """Return a configuration's first slot, or None if it was never chosen."""
        first_slots = (each.first for each in self._history if each.configuration == configuration)
        return next(first_slots, None)

    def on_chosen(self, slot: Slot, value: Value) -> None:
        """Process a chosen value. Must be called in slot order."""
        if value.change is None:
            return
        configuration, before = value.change.configuration, self.latest
        if configuration.version != before.version + 1:
            self._coverage.hit("change was void")
            return
        require_intersection(configuration)
        known = {member.node: member.incarnation for member in before.members}
        for member in configuration.members:
            same = known.get(member.node, member.incarnation) == member.incarnation
            is_id_valid = member.node in known or member.node >= before.next_node
            text = "configuration version {} reuses the ID of n{} or changes its incarnation"
            require(same and is_id_valid, 8, text, configuration.version, member.node)
        text = "configuration version {} lowers next_node, but IDs through n{} were assigned"
        min_node_id = before.next_node
        require(
            configuration.next_node >= min_node_id, 8, text, configuration.version, min_node_id - 1
        )
        self._record_coverage(configuration, before)
        if slot < self.latest_start_slot:
            self._coverage.hit("two changes stood in one window")
        self.latest, self.latest_start_slot = configuration, slot + self.alpha
        self._history.append(Governing(self.latest_start_slot, configuration))
        self._first_slots.append(self.latest_start_slot)

    def _record_coverage(self, configuration: Configuration, before: Configuration) -> None:
        record_hit = self._coverage.hit
        record_hit("configuration was changed")
        voters, old_voters = configuration.quorums.voters, before.quorums.voters
        if voters and not voters & old_voters:
            record_hit("all voters were changed at once")
        if voters == old_voters and configuration.quorums != before.quorums:
            record_hit("quorums were changed")
        if any(member.part is Part.WITNESS for member in configuration.members):
            record_hit("witness was a voter")

    def check_node(
        self, voter: Voter, decided_through: Slot, configurations: Configurations
    ) -> None:
        """Check a node's active configurations against the timeline."""
        expected = self.active_configurations(decided_through)
        actual = configurations.governing(decided_through)
        text = "{} has decided through slot {} and has active configurations {} instead of {}"
        require(
            expected == actual,
            8,
            text,
            voter,
            decided_through,
            _format_configurations(actual),
            _format_configurations(expected),
        )


def _format_configurations(entries: Iterable[Governing]) -> str:
    return ", ".join(f"v{each.configuration.version} from {each.first} on" for each in entries)
