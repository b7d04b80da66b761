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
with paxos.blocking.open_local(machines, replicas=3) as client:
    print(typed.BlockingClient(client, "counter").submit(Add(42)))  # 42
