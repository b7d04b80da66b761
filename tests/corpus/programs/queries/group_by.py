"""A report groups rows and averages them."""

import itertools
import operator
import statistics
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    sales: list[tuple[str, int]] = field(default_factory=lambda: [("b", 1), ("a", 2), ("b", 4)])


@dataclass(frozen=True)
class Means(typed.Query[App, dict[str, float]]):
    def answer(self, state):
        groups = itertools.groupby(sorted(state.sales), operator.itemgetter(0))
        return {shop: statistics.fmean(row[1] for row in rows) for shop, rows in groups}


machines = {"app": lambda: typed.Machine(App, Means)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.read(Means()))

# Output:
# {'a': 2.0, 'b': 2.5}
