"""Records the disks and messages of a log that is built on ``paxos.roles``; see ``make.py``.

| slot | value     | state at the end                                                         |
|------|-----------|--------------------------------------------------------------------------|
| 1    | ``red``   | decided on every node                                                    |
| 2    | a no-op   | a second leader filled this gap; node 1 has accepted ``lost`` there      |
| 3    | ``green`` | the second leader proposed it again; node 1 has not learned the decision |
| 4    | ``blue``  | chosen by nodes 2 and 3, but no learner knows that                       |
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Iterable
from pathlib import Path

from paxos import roles

IDS = (1, 2, 3)


class Log:
    """Three nodes. Records and messages are encoded, as on real disks and networks.

    Attributes:
        disks: The records of each node, in hex.
        sent: Every message so far, in hex.
    """

    def __init__(self, disks: dict[int, list[str]]) -> None:
        self.disks = disks
        self.sent: list[str] = []
        self._network: deque[tuple[int, int, bytes]] = deque()
        self.acceptors, self.learners, self.proposers = {}, {}, {}
        for node, disk in disks.items():
            records = [roles.decode_record(bytes.fromhex(each)) for each in disk]
            self.acceptors[node] = roles.Acceptor(records=records)
            self.learners[node] = roles.Learner(node=node, acceptors=IDS, records=records)
            self.proposers[node] = roles.Proposer(learner=self.learners[node], records=records)

    def run(
        self, node: int, effects: list[roles.Send | roles.Persist], reachable: Iterable[int]
    ) -> None:
        """Perform a node's effects, and deliver messages. Those for other nodes are lost."""
        self._perform(node, effects)
        while self._network:
            sender, to, data = self._network.popleft()
            if to in reachable:
                for role in (self.acceptors[to], self.learners[to], self.proposers[to]):
                    self._perform(to, role.handle(sender=sender, message=roles.decode_peer(data)))

    def _perform(self, node: int, effects: Iterable[roles.Send | roles.Persist]) -> None:
        for effect in effects:
            if isinstance(effect, roles.Persist):
                self.disks[node] += [roles.encode_record(each).hex() for each in effect.records]
                self._perform(node, effect.then)
            else:
                data = roles.encode(effect.message)
                self.sent.append(data.hex())
                self._network.append((node, effect.to, data))


def write(path: Path) -> None:
    """Create a JSON file with ``disks`` and ``messages``."""
    log = Log({node: [] for node in IDS})
    one, _, three = log.proposers.values()
    log.run(1, one.campaign(), IDS)
    log.run(1, one.propose(value=b"red"), IDS)
    log.run(1, one.propose(value=b"lost"), [1])
    log.run(1, one.propose(value=b"green"), [2])
    log.run(3, three.campaign(), [2, 3])
    log.run(1, one.resend(), [2])  # node 2 rejects the old ballot
    log.run(1, log.learners[1].catch_up(), [2])
    blue = three.propose(value=b"blue")
    log.run(3, [each for each in blue if each.to == 3], [3])
    log.run(3, [each for each in blue if each.to == 2], [2])
    with path.open("x") as file:
        file.write(json.dumps({"disks": log.disks, "messages": log.sent}, indent=1) + "\n")
