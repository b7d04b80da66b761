"""A replicated log from the three roles. A queue is the network, and lists are the disks."""

from collections import deque

from paxos.roles import Acceptor, Learner, Persist, Proposer, Record, Send

IDS = (1, 2, 3)
disks: dict[int, list[Record]] = {node: [] for node in IDS}
network: deque[tuple[int, Send]] = deque()


class Node:
    def __init__(self, node: int) -> None:
        self.id = node
        self.acceptor = Acceptor(records=disks[node])
        self.learner = Learner(node=node, acceptors=IDS, records=disks[node])
        self.proposer = Proposer(learner=self.learner, records=disks[node])

    def perform(self, effects: list[Send | Persist]) -> None:
        for effect in effects:
            if isinstance(effect, Persist):
                disks[self.id] += effect.records  # fsync here, before `then`
                network.extend((self.id, send) for send in effect.then)
            else:
                network.append((self.id, effect))


def deliver(*, to: list[Node]) -> None:
    """Deliver messages until none is left. Those for other nodes are lost."""
    while network:
        sender, send = network.popleft()
        for node in to:
            if node.id == send.to:
                for role in (node.acceptor, node.learner, node.proposer):
                    node.perform(role.handle(sender=sender, message=send.message))


one, two, three = map(Node, IDS)
one.perform(one.proposer.campaign())
deliver(to=[one, two, three])
one.perform(one.proposer.propose(value=b"red"))
one.perform(one.proposer.propose(value=b"green"))
deliver(to=[one, two, three])

one.perform(one.proposer.propose(value=b"blue"))
deliver(to=[two])  # node 1 crashes, and only node 2 accepts blue
print("node 3 follows: ", three.learner.read())

three.perform(three.proposer.campaign())
deliver(to=[two, three])  # node 2's promise reports blue, so node 3 proposes it again
three.perform(three.proposer.propose(value=b"gold"))
deliver(to=[two, three])
print("node 3 leads:   ", three.learner.read())

one = Node(1)  # it restarts from its disk
one.perform(one.learner.catch_up())
deliver(to=[one, two, three])
print("node 1 restarts:", one.learner.read())
