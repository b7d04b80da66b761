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


machines = {"counter": lambda: typed.Machine(Counter, Add)}

# The directory, the URL and the peers come from PAXOS_DATA, PAXOS_URL and PAXOS_PEERS.
with paxos.blocking.open_node(machines=machines, builtins=True) as node:  # with locks and tasks
    counter = typed.BlockingClient(node.client, "counter")
    while True:
        total = counter.submit(Add(1))  # returns once a majority of the replicas has stored it
        print("total:", total, flush=True)
        time.sleep(1)
