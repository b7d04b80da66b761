"""A stepped cluster whose followers learn from votes."""

from __future__ import annotations

from paxos.core.acl import ACCESS, ADMINISTER, Grant, change
from paxos.core.events import (
    ReadsRequested,
    ResultsSubscribed,
)
from paxos.core.messages import (
    Accepted,
    FreshRead,
    Level,
    Results,
    Submit,
)
from paxos.testing.stepped import SteppedCluster
from tests.core.replica_helpers import machines, put

WRITER, SUBSCRIBER, READER = 11, 12, 13


class Cluster(SteppedCluster):
    """Distant nodes, and a session whose client subscribes at ``follower``."""

    def __init__(self, voters=(1, 2, 3), **options):
        super().__init__(voters, machines=machines, **options)
        self.run_with_delay(2.0)
        (self.leader,) = self.leaders()
        full_voters = sorted(self.initial_configuration.full_voters)
        self.follower = next(voter.node for voter in full_voters if voter.node != self.leader)
        self.others = [node for node in self.identity if node not in (self.leader, self.follower)]
        self.session, self.request = self.open_session(self.leader, WRITER), 0
        self.handle(self.follower, ResultsSubscribed(SUBSCRIBER, self.session))
        self.run_with_delay(0.2)
        self.replies.clear()

    def run_with_delay(self, seconds):
        for _ in range(round(seconds / 0.005)):
            self.advance(0.005)
            self.deliver()
        self.settle()

    def write(self, value=b"new"):
        self.request += 1
        self.submit(self.leader, WRITER, put(self.session, self.request, value))

    def write_until_only_the_follower_knows(self):
        self.write()
        self.settle(lambda transit: transit.target != self.leader)
        assert self.answered() == [SUBSCRIBER]

    def read_at(self, node, number, at_least=0):
        fresh = FreshRead(number, Level.LINEARIZABLE, "r", b"", at_least, 0)
        self.handle(node, ReadsRequested([(READER, fresh)]))

    def authenticate_clients(self):
        for node in self.replicas:
            for client, name in {WRITER: "anna", SUBSCRIBER: "anna", READER: "eve"}.items():
                self.authenticate(node, client, name)

    def enable_acl(self):
        self.request += 1
        grants = change("grant", [Grant("anna", ADMINISTER)])
        self.submit(self.leader, WRITER, Submit(self.session, self.request, 0, ACCESS, (grants,)))
        self.settle()
        self.replies.clear()

    def answered(self, kind=Results):
        return [client for _, client, message in self.replies if isinstance(message, kind)]

    def shared_votes(self):
        """Return the sender and recipient of each queued vote that is not for the leader."""
        votes = [(s, t) for s, t, message in self.messages if isinstance(message, Accepted)]
        return [(source, target) for source, target in votes if target != self.leader]

    def decided(self, node):
        return self.replicas[node].learner.decided_through
