"""A busy machine with a slow ``snapshot`` is rarely asked for one."""

import time

import paxos

snapshots = []


class Planner:
    count = 0

    def apply(self, command, at):
        time.sleep(0.02)
        self.count += 1
        return b""

    def query(self, query):
        return b""

    def snapshot(self):
        if 0 < self.count < 800:
            snapshots.append(self.count)
            time.sleep(2)
        return [b"%d" % self.count, *[bytes(100_000)] * 20]

    def restore(self, chunks):
        self.count = int(next(iter(chunks)))


with paxos.blocking.open_node(data="data", machines={"planner": Planner}) as node:
    for _ in range(800):
        node.client.submit("planner", b"")
print("rarely" if len(snapshots) <= 3 else snapshots)

# Wrong in: 0.10.0
# Output:
# rarely
