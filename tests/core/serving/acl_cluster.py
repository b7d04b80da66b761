"""A stepped cluster whose clients are authenticated, for tests of the ACL."""

from __future__ import annotations

from typing import Any

from paxos.core.acl import ACCESS, ADMINISTER, Grant, change
from paxos.core.consensus.value import Value
from paxos.core.ids import NodeId
from paxos.core.messages import (
    Result,
    Results,
    Status,
    Submit,
)
from tests.core.consensus.membership_helpers import (
    started,
)

ANNA, BOB, EVE, ANONYMOUS = 11, 12, 13, 14
NAMES = {ANNA: "anna", BOB: "bob", EVE: "eve"}


class AclCluster:
    """A cluster with a leader, and clients that are authenticated to all nodes."""

    def __init__(self, **options: Any) -> None:
        self.cluster, self.leader = started(**options)
        for node in self.cluster.replicas:
            for client, name in NAMES.items():
                self.cluster.authenticate(node, client, name)
        self.annas = self.cluster.open_session(self.leader, ANNA)
        self._requests = 0

    def grant(self, *grants: Grant, verb: str = "grant") -> None:
        """Change the ACL as anna."""
        self._requests += 1
        command = change(verb, grants)
        submit = Submit(self.annas, self._requests, 0, ACCESS, (command,))
        assert self.submit(ANNA, submit)[0].status == Status.DONE

    def begin(self, *grants: Grant) -> None:
        """Enable the ACL, with anna as the administrator."""
        self.grant(Grant("anna", ADMINISTER), *grants)

    def submit(self, client: int, message: Submit) -> list[Result]:
        """Submit a message and return the client's results."""
        before = len(self.cluster.replies)
        self.cluster.submit(self.leader, client, message)
        self.cluster.run(0.05)
        return [
            result
            for _, to, answer in self.cluster.replies[before:]
            if to == client and isinstance(answer, Results)
            for result in answer.results
        ]

    def answers(self, client: int, node: NodeId | None = None) -> list[Any]:
        """Return all responses to a client, optionally from one node only."""
        return [m for n, to, m in self.cluster.replies if to == client and node in (None, n)]

    def value(self, slot: int) -> Value | None:
        held = self.cluster.replicas[self.leader].acceptor.entry_at(slot)
        return None if held is None else held.value

    @property
    def last(self) -> Value | None:
        """What the last decided slot holds."""
        return self.value(self.cluster.replicas[self.leader].learner.decided_through)
