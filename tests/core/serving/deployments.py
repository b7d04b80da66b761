"""A stepped cluster in which each node's code can be replaced."""

from __future__ import annotations

from jepsen_like.sim.nodes.earlier_release import act_as_earlier_release
from paxos.core.config import FEATURE, FEATURE_MIN, Configuration
from paxos.core.consensus.quorum import Quorums
from paxos.core.events import PeerConnected, PeerDisconnected
from paxos.core.ids import Voter
from paxos.core.messages import Reconfigure, Results, Submit, TakeSnapshot
from paxos.testing.stepped import SteppedCluster


class Fleet(SteppedCluster):
    """A cluster whose nodes can run different code, and which reports connections.

    Below ``FEATURE_MIN``, its nodes stand for an earlier release, and so write an old log.
    """

    def __init__(self, *code, feature=FEATURE, **options):
        self.code = dict(enumerate(code, 1))
        self.machine = {}
        self.sent = 0
        voters = Quorums.majority([Voter(node, 100 + node) for node in self.code])
        self.session = 0
        super().__init__(
            initial_configuration=Configuration(1, voters, feature=feature), alpha=4, **options
        )
        self.run(2.0)

    def start(self, node):
        replica = self.start_replica(node)
        if self.initial_configuration.feature < FEATURE_MIN:
            act_as_earlier_release(replica)
        for peer in [each for each in self.replicas if each != node]:
            self.handle(node, PeerConnected(self.identity[peer]))
            self.handle(peer, PeerConnected(self.identity[node]))
        return replica

    def start_replica(self, node):
        self.machine[node] = self.code[node]()
        self._machines = lambda: {"m": self.machine[node]}
        return super().start(node)

    def stop(self, node):
        if node not in self.replicas:
            return
        super().stop(node)
        self.drop(lambda transit: transit.source == node)
        for peer in list(self.replicas):
            self.handle(peer, PeerDisconnected(self.identity[node]))

    def deploy(self, code, *nodes):
        for node in nodes or sorted(self.code):
            self.stop(node)
            self.code[node] = code
            self.start(node)
            self.run(2.0)

    @property
    def leader(self):
        (leader,) = self.leaders()
        return leader

    @property
    def follower(self):
        return max(node for node in self.replicas if node != self.leader)

    def write(self, command, number=None, machine="m"):
        self.session = self.session or self.open_session(self.leader, 7)
        self.sent += number is None
        self.submit(
            self.leader, 7, Submit(self.session, number or self.sent, 0, machine, (command,))
        )
        self.run(0.3)
        return [a for _, _, a in self.replies if isinstance(a, Results)][-1].results[0].data

    def snapshot_all(self):
        for node in self.replicas:
            self.send_admin(node, TakeSnapshot(1))
        self.run(1.0)

    def versions(self):
        return [replica.executor.versions.version_of("m") for replica in self.replicas.values()]

    def status(self, node):
        return self.replicas[node].status(self.now).machines["m"]

    def request_feature_level(self):
        latest = self.configuration(self.leader)
        raised = Configuration(latest.version + 1, latest.quorums, latest.members, FEATURE)
        self.send_admin(self.leader, Reconfigure(1, raised))

    def raise_feature_level(self):
        self.request_feature_level()
        self.run(2.0)


class RosterFleet(Fleet):
    """A fleet that keeps a roster. The code of a node is its classes by name."""

    def start_replica(self, node):
        self.machine[node] = {name: make() for name, make in self.code[node].items()}
        self._machines = lambda: self.machine[node]
        replica = SteppedCluster.start(self, node)
        replica.activation.maintain_roster()
        return replica
