"""Start a node, add indexed records, take a snapshot, and print the count. It also runs on 0.9.0.

index_cache_program.py DATA URL
"""

import sys
from dataclasses import dataclass, field

import trio

import paxos
from paxos import typed


@dataclass
class Scores(typed.State):
    scores: dict[int, int] = field(default_factory=dict)
    by_score = typed.Index("scores")


@dataclass(frozen=True)
class Add(typed.Command[Scores, int]):
    def apply(self, state, at):
        for _ in range(10_000):
            state.scores[len(state.scores)] = len(state.scores) % 10
        return state.by_score.count(7)


async def main(data, url):
    machines = {"m": lambda: typed.Machine(Scores, Add)}
    async with paxos.open_node(data=data, url=url, machines=machines) as node:
        print(await typed.Client(node.client, "m").submit(Add()))
        await node.client.take_snapshot()


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
