"""What the sorts and the immutable symbols of ``spec/multipaxos.ivy`` mean in a simulated run."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Set
from itertools import combinations

from jepsen_like.traces.witnesses import subsets
from paxos.core.config import Configuration
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.quorum import Quorums, QuorumSystem
from paxos.core.consensus.value import Value
from paxos.core.ids import NodeId, Slot, Voter


class LogModel:
    """The sorts grow with the run. Values and configurations are numbered, to hash quickly.

    Attributes:
        node: Each incarnation is a node of its own.
        ballot: The ballots that have been issued.
        last_slot: The highest slot that any node has proposed.
        quorums: The quorums of each configuration. Their methods are under test, so none is called.
        configurations: The configuration that each number stands for.
        values: The value that each number stands for.
    """

    zero = 0

    def __init__(self, bootstrap: Configuration, alpha: int) -> None:
        self.alpha = alpha
        self.node: list[Voter] = []
        self.ballot: list[Ballot] = []
        self.last_slot: Slot = 0
        self.quorums: list[QuorumSystem] = []
        self.configurations: list[Configuration] = []
        self.values: list[Value] = []
        self._owners: dict[NodeId, Voter] = {}
        self._configurations: dict[Hashable, int] = {}
        self._values: dict[Hashable, int] = {}
        self._changes: dict[int, int] = {}  # the configuration that each change asks for
        self.bootstrap = self.number_configuration(bootstrap)

    def add_node(self, voter: Voter) -> None:
        """Add a node. A later incarnation owns no ballot, because it must not propose."""
        if voter not in self.node:
            self.node.append(voter)
            self._owners.setdefault(voter.node, voter)

    def number_configuration(self, configuration: Configuration) -> int:
        """Return the element that stands for a configuration."""
        key = (
            configuration.version,
            configuration.quorums,
            configuration.feature,
            configuration.everyone,
        )
        number = self._configurations.setdefault(key, len(self.quorums))
        if number == len(self.quorums):
            self.quorums.append(configuration.quorums)
            self.configurations.append(configuration)
        return number

    def number_value(self, value: Value) -> int:
        """Return the element that stands for a value."""
        key = (value.stamp, value.commands, value.change, value.calendar, value.follows)
        number = self._values.setdefault(key, len(self._values))
        if number == len(self.values):
            self.values.append(value)
        if value.change is not None:
            self._changes[number] = self.number_configuration(value.change.configuration)
        return number

    @property
    def slot(self) -> range:
        """The slots about which any node can know something."""
        return self.slot_above(-1)

    def slot_above(self, slot: Slot) -> range:
        """Return the elements of ``slot`` above one of them."""
        return range(slot + 1, self.last_slot + self.alpha + 1)

    @property
    def nodeset(self) -> Iterator[frozenset[Voter]]:
        """All sets of nodes."""
        return subsets(self.node)

    def owns(self, node: Voter, ballot: Ballot) -> bool:
        """See the specification."""
        return self._owners.get(ballot.node) == node

    def next(self, slot: Slot, other: Slot) -> bool:
        """See the specification."""
        return other == slot + 1

    def reach(self, through: Slot, slot: Slot) -> bool:
        """See the specification."""
        return slot <= through + self.alpha

    def member(self, node: Voter, nodes: Set[Voter]) -> bool:
        """See the specification."""
        return node in nodes

    def phase1(self, nodes: Set[Voter], configuration: int) -> bool:
        """See the specification."""
        quorums = self.quorums[configuration]
        if isinstance(quorums, Quorums):
            return len(quorums.voters & nodes) >= quorums.phase1
        return any(each <= nodes for each in quorums.phase1_sets)

    def phase2(self, nodes: Set[Voter], configuration: int) -> bool:
        """See the specification."""
        quorums = self.quorums[configuration]
        if isinstance(quorums, Quorums):
            return len(quorums.voters & nodes) >= quorums.phase2
        return any(each <= nodes for each in quorums.phase2_sets)

    def has_small_write_quorum(self, configuration: int) -> bool:
        """Whether some phase-2 quorum is no majority of the voters."""
        voters = self.quorums[configuration].voters
        minorities = combinations(voters, len(voters) // 2)
        return any(self.phase2(frozenset(each), configuration) for each in minorities)

    def is_change(self, value: int) -> bool:
        """See the specification."""
        return value in self._changes

    def yields(self, latest: int, value: int, result: int) -> bool:
        """A change takes effect only if it was derived from the latest configuration."""
        requested = self._changes.get(value, latest)
        is_derived = (
            self.configurations[requested].version == self.configurations[latest].version + 1
        )
        return result == (requested if is_derived else latest)
