"""``paxos status`` gives only advice that works in the cluster's current state."""

import pytest

from paxos.codec.configuration_json import configuration_fields
from paxos.core.config import Configuration, Governing
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.core.serving.confirmation.coordinator import ConfirmationStatus
from paxos.operations.diagnostics import diagnose
from paxos.operations.status import NodeResponse, cluster_document
from tests.cli.cluster.node_statuses import answer, silent
from transports.resolver import DNS_FAILURE_TEXT


@pytest.mark.parametrize(
    ("roles", "phases", "lacks_quorum"),
    [
        (["follower"], (2, 2), True),
        (["follower", "follower"], (3, 1), True),
        (["follower", "follower"], (2, 2), False),
        (["leader"], (2, 2), False),  # only this client is cut off from the others
    ],
)
def test_lost_quorum_comes_first_and_rules_out_membership_changes(roles, phases, lacks_quorum):
    quorums = Quorums(frozenset(Voter(node, node) for node in (1, 2, 3)), *phases)
    responses = [answer(node, 7, 7, role) for node, role in enumerate(roles, 1)]
    responses += map(silent, range(len(roles) + 1, 4))
    fields = configuration_fields(Governing(1, Configuration(1, quorums)))
    responses[0].document["configuration"] = fields
    found = diagnose(cluster_document(None, responses), responses)
    assert ("no quorum" in found[0].text) == lacks_quorum
    assert ("paxos recover" in found[0].remedy) == lacks_quorum
    for advice in ("--config FILE", "member replace", "member remove"):
        assert any(advice in each.remedy for each in found) != lacks_quorum
    responses[0].document["formation"] = {"peers": 3}
    found = diagnose(cluster_document(None, responses), responses)
    assert any("replaces lost data" in each.remedy for each in found) != lacks_quorum
    assert not any("paxos serve --node" in each.remedy for each in found)


def test_failed_name_lookups_are_not_taken_for_lost_data():
    quorums = Quorums(frozenset(Voter(node, node) for node in (1, 2, 3)), 2, 2)
    responses = [answer(1, 7, 7, "follower")]
    responses += [NodeResponse("tcp://a:1", n, None, f"{DNS_FAILURE_TEXT} 'a'") for n in (2, 3)]
    fields = configuration_fields(Governing(1, Configuration(1, quorums)))
    responses[0].document["configuration"] = fields
    remedies = [each.remedy for each in diagnose(cluster_document(None, responses), responses)]
    assert all("check DNS" in each for each in remedies[:3])
    assert not any("paxos recover" in each or "paxos member" in each for each in remedies)


@pytest.mark.parametrize("is_held", [True, False])
def test_stalled_archive_and_tasks_are_attributed_to_a_hold_of_all_replicas(is_held):
    digest = {"slot": 1, "digest": "00"}
    archive = {"location": "a", "retention_s": 1, "lag_s": 99, "error": "diverged"}
    enqueued = {"shop": {"mail": {"tasks": 3, "oldest_s": 45.0}}}
    responses = [answer(1, 7, 7, "leader"), answer(2, 7, 7)]
    for each, refusal in zip(responses, ("held" if is_held else "", "held"), strict=True):
        status = ConfirmationStatus("", refusal, "voting", 1, 0, 0, digest, digest, (), ())
        each.document.update(confirmation=status._asdict(), archive=archive, enqueued=enqueued)
    found = diagnose(cluster_document(None, responses), responses)
    assert ["machines are held" in each.remedy for each in found] == [is_held] * 4
