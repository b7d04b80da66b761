"""Small concrete models of the specifications, on which ``scenarios`` runs their actions."""

from __future__ import annotations

from itertools import combinations, product

Nodes = frozenset[int]
Ballot = tuple[int, int]

NODES = [1, 2, 3, 4]
NODESETS = [frozenset(each) for size in range(5) for each in combinations(NODES, size)]


class LogModel:
    """Nodes 1 to 3 vote, and alpha is 2. The value "change" makes node 4 the only voter."""

    node, nodeset = NODES, NODESETS
    ballot = ((0, 0), (1, 1), (2, 2), (2, 4))  # a round and its owner
    slot = range(7)
    value = ("x", "y", "change")
    configuration = ("old", "new")
    read = (0,)
    zero, bootstrap, alpha = 0, "old", 2

    def slot_above(self, slot: int) -> range:
        return self.slot[slot + 1 :]

    def owns(self, node: int, ballot: Ballot) -> bool:
        return ballot[1] == node

    def next(self, slot: int, other: int) -> bool:
        return other == slot + 1

    def reach(self, through: int, slot: int) -> bool:
        return slot <= through + self.alpha

    def member(self, node: int, nodes: Nodes) -> bool:
        return node in nodes

    def phase1(self, nodes: Nodes, configuration: str) -> bool:
        return 4 in nodes if configuration == "new" else len(nodes - {4}) >= 2

    phase2 = phase1

    def is_change(self, value: str) -> bool:
        return value == "change"

    def yields(self, latest: str, value: str, result: str) -> bool:
        return result == ("new" if value == "change" else latest)


class ResultsModel:
    """A history has a letter for each of up to three slots. The third runs no user's code.

    Nodes 1 to 3 vote. Nodes 3 and 4 are a write quorum of a later configuration. Only the first
    slot allows the fallback.
    """

    node, nodeset = NODES, NODESETS
    history = ("", "a", "b", *("".join(each) for each in product("ab", "ab", ("", "."))))
    epoch = (0, 1)
    slot = range(4)
    fingerprint = ("old", "new")
    configuration = ("later",)
    first, empty = 0, ""

    def prefix(self, part: str, history: str) -> bool:
        return history.startswith(part)

    def child(self, parent: str, history: str) -> bool:
        return history != "" and history[:-1] == parent

    def slot_above(self, slot: int) -> range:
        return self.slot[slot + 1 :]

    def length(self, history: str) -> int:
        return len(history)

    def built_in(self, history: str) -> bool:
        return len(history) == 2

    def allows_fallback(self, history: str) -> bool:
        return history == ""

    def member(self, node: int, nodes: Nodes) -> bool:
        return node in nodes

    def majority(self, nodes: Nodes, history: str) -> bool:
        return len(nodes - {4}) >= 2

    def write_quorum(self, nodes: Nodes, configuration: str) -> bool:
        return nodes >= {3, 4}
