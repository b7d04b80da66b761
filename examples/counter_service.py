import time
from dataclasses import dataclass

import paxos
from paxos import typed


@dataclass
class Counter(typed.State):  # the replicated state
    total: int = 0


@dataclass(frozen=True)
class Add(typed.Command[Counter, int]):  # changes a Counter and returns an int
    amount: int

    def apply(self, state: Counter, at: paxos.Stamp) -> int:
        state.total += self.amount
        return state.total


def machine() -> typed.Machine[Counter]:
    return typed.Machine(Counter, Add)


if __name__ == "__main__":
    with paxos.blocking.open_node(machines={"counter": machine}, builtins=True) as node:
        counter = typed.BlockingClient(node.client, "counter")
        while True:
            total = counter.submit(Add(1))  # returns once a majority has fsynced it
            print("total:", total, flush=True)
            time.sleep(1)
