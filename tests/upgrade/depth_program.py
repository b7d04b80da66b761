"""Prints how deep a command can recurse and still use a record, with any release from 0.10.0 on.

Usage: ``python -m tests.upgrade.depth_program LEVEL...``. The first line is the library's path. If
two releases differ, a command that comes close to the limit has two results in a mixed cluster.
"""

import sys
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from itertools import islice

from paxos import Stamp, typed
from tests.golden.any_release import find
from tests.upgrade.old_schemas import at_level

from_bytes = find("statemachines.typed.codec.serialization:from_bytes", "paxos.typed:from_bytes")

FRAMES = 60


@dataclass(frozen=True)
class Part:
    n: int


SHAPES = {
    int: int,
    list[str]: lambda: ["a"],
    frozenset[int]: lambda: frozenset({1}),
    tuple[int, ...]: lambda: (1,),
    tuple[int, str]: lambda: (1, "a"),
    list[Part]: lambda: [Part(1)],
    list[list[int]]: lambda: [[1]],
    dict[str, int]: lambda: {"a": 1},
    datetime: lambda: datetime(2026, 1, 1, tzinfo=UTC),
    set[int]: lambda: {1},
    int | None: lambda: 2**70,
    Decimal: Decimal,
    Part | None: lambda: Part(1),
}
USES = {
    "record": lambda s, n: s.nodes[Part(n)],
    "value": lambda s, n: s.values[n],
    "scan": lambda s, n: next(islice(s.nodes.values(), n, None)),
}
LOOKUPS = {
    "count": lambda s, _: s.by_n.count(),
    "page": lambda s, _: s.by_n.page(-1, limit=1),
    "find": lambda s, n: s.by_n.find(n),
}


def descend(state, use, depth=0):
    try:
        use(state, depth)
        return descend(state, use, depth + 1)
    except (RecursionError, TypeError) as error:
        return f"{depth} {error!r}"


def measure(level, shape, make):
    node = make_dataclass("Node", [("n", int), ("value", shape)])
    uses = USES | (LOOKUPS if level > 9 else {})

    @dataclass
    class Tree(typed.State):
        nodes: dict[Part, node] = field(default_factory=dict)
        values: dict[int, shape] = field(default_factory=dict)
        if level > 9:
            by_n = typed.Index("nodes", "n")

    @dataclass(frozen=True)
    class Descend(typed.Command[Tree, str]):
        use: str

        def apply(self, state, at):
            return descend(state, uses[self.use])

    machine = typed.Machine(Tree, Descend, check_determinism=False)
    at_level(machine, level)
    numbers = range(FRAMES)
    machine.state = Tree({Part(n): node(n, make()) for n in numbers}, {n: make() for n in numbers})
    for name in uses:
        data, limit = typed.request_bytes(Descend(name)), sys.getrecursionlimit()
        sys.setrecursionlimit(FRAMES)
        result = machine.apply(data, Stamp(1, 0, 0))
        sys.setrecursionlimit(limit)
        print(level, shape, name, from_bytes(result))


if __name__ == "__main__":
    print(typed.__file__)
    for level in map(int, sys.argv[1:]):
        for shape, make in SHAPES.items():
            if level > 9 or shape != set[int]:
                measure(level, shape, make)
