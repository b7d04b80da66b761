"""A deployed cluster with shortcuts for the tests of confirmation."""

from __future__ import annotations

from dataclasses import replace

from jepsen_like.deploy_sim.cluster import (
    APP,
    COMMON,
    RARE,
    DeployedCluster,
    make_configuration,
)
from jepsen_like.sim.nodes.earlier_release import act_as_earlier_release
from paxos.core.config import FEATURE, FEATURE_MIN
from paxos.core.messages import (
    Computed,
    Redirect,
    Status,
)
from paxos.core.serving.confirmation.coordinator import TIE_HEARTBEATS
from paxos.core.serving.policy import (
    ALWAYS_CONFIRM,
    POLICY_MACHINE,
    policy_command,
)


class Cluster(DeployedCluster):
    is_upgraded = False
    """Until it is set, the nodes of a cluster below ``FEATURE_MIN`` run an earlier release."""

    def start(self, node):
        replica = super().start(node)
        if self.initial_configuration.feature < FEATURE_MIN and not self.is_upgraded:
            act_as_earlier_release(replica)
        return replica

    def upgrade(self):
        self.is_upgraded, nodes = True, sorted(self.replicas)
        for node in nodes:
            self.kill(node)
        for node in nodes:
            self.deploy(node, self.codes[node])
        self.wait(30)

    def __init__(self, parts="vvv", write_quorum=0, feature=FEATURE, is_default=False, **options):
        """Unless ``is_default``, the operator has chosen ``confirm deployments``."""
        super().__init__(
            replace(make_configuration(parts, write_quorum), feature=feature), **options
        )
        self.wait(3)
        if not is_default and self.replicas[self.leader].executor.policy.always_confirms:
            self.write(policy_command(remove=[ALWAYS_CONFIRM]), POLICY_MACHINE)
            self.wait(3)
        self.first = self.leader
        self.second, self.third, *self.rest = [*(n for n in self.codes if n != self.first), 0, 0]

    def ask(self, command=COMMON, machine=APP):
        number = self.write(command, machine)
        self.wait(2)
        return self.outcome(number)

    def ask_without_votes(self, command=COMMON, machine=APP):
        number = self.write(command, machine)
        self.settle(is_no_vote)
        return number

    def standings(self):
        return [self.statuses()[n].standing for n in (self.first, self.second, self.third)]

    def redirects(self):
        return [node for node, _, reply in self.replies if isinstance(reply, Redirect)]

    def keep(self, node):
        choice = self.plan(node)
        self.write(choice.command, POLICY_MACHINE)
        self.wait(20)
        return choice.losses


def is_no_vote(in_flight):
    return type(in_flight.message) is not Computed


def done(text):
    return Status.DONE, text


def make_active(parts="vvv", **options):
    cluster = Cluster(parts, **options)
    cluster.ask(policy_command(add=[ALWAYS_CONFIRM]), POLICY_MACHINE)
    return cluster


def make_tie(parts="vvv", **options):
    """The leader runs "a", the second node "b", and the third is down."""
    cluster = Cluster(parts, **options)
    assert cluster.ask() == done(b".")
    cluster.deploy(cluster.second, b"b")
    cluster.wait(2)
    cluster.kill(cluster.third)
    assert cluster.ask(RARE) is None
    cluster.wait(TIE_HEARTBEATS + 10)
    return cluster
