"""The next step that ``paxos status`` gives when replicas disagree."""

import pytest
from msgpack import packb

from jepsen_like.deploy_sim.cluster import RARE, DeployedCluster, make_configuration
from paxos.codec.configuration_json import configuration_fields
from paxos.core.config import Governing
from paxos.core.messages import Reconfigure
from paxos.core.serving.divergence.result_diff import Difference
from paxos.core.serving.policy import ALWAYS_CONFIRM, POLICY_MACHINE, policy_command
from paxos.operations.confirmation import check_confirmation, describe_code
from paxos.operations.diagnostics import check_divergence
from paxos.operations.disagreement import describe_disagreement
from paxos.runtime.reporting.status import _confirmation_fields
from paxos.runtime.user_code.command_errors import difference_fields


def make_cluster(setting="always"):
    """Each node computes another result for a rare command, and nothing shows that beforehand."""
    cluster = DeployedCluster(make_configuration("vvv"), after_restart_s=0, shows_edits=False)
    if setting == "deployments":
        cluster.write(policy_command(remove=[ALWAYS_CONFIRM]), POLICY_MACHINE)
        cluster.wait(3)
    for node, code in enumerate((b"a", b"b", b"c"), 1):
        cluster.deploy(node, code)
        cluster.wait(10)
    return cluster


def documents(cluster):
    shared = {
        "part": "voter",
        "configuration": configuration_fields(Governing(1, cluster.initial_configuration)),
    }
    return [
        {"node": node, "confirmation": _confirmation_fields(status), **shared}
        for node, status in cluster.statuses().items()
    ]


def advise(cluster):
    nodes = [*documents(cluster), {"node": None, "part": None}]  # with the URL of no member
    return describe_disagreement({"nodes": nodes, "configuration": nodes[0]["configuration"]})[1]


def disagree(cluster):
    cluster.wait(10)
    number = cluster.write(RARE)
    cluster.wait(15)
    return cluster.outcome(number)


def test_any_node_may_be_kept_if_none_has_answered():
    cluster = make_cluster()
    assert disagree(cluster) is None
    assert "Restart no node yet. Run `paxos snapshot --keep-results-of 1`" in advise(cluster)
    assert "node 2, 3" in advise(cluster)


def test_former_voters_are_started_before_the_new_ones_results_are_kept():
    cluster = DeployedCluster(make_configuration("vvl"))
    cluster.wait(3)
    cluster.loses_votes = True
    cluster.write(RARE)
    cluster.send_admin(cluster.leader, Reconfigure(1, make_configuration("--v", version=2)))
    cluster.wait(2)
    cluster.kill(1), cluster.kill(2)
    cluster.wait(30)
    configuration = configuration_fields(Governing(1, cluster.configuration(3)))
    found = check_divergence({"nodes": documents(cluster), "configuration": configuration})
    assert "former voters" in found.text
    assert found.remedy.startswith("Start node 1, 2 ")
    assert "`paxos snapshot --keep-results-of 3 --accept-loss`" in found.remedy


def test_two_confirmed_histories_are_blamed_on_a_rollback_and_not_on_the_code():
    cluster = DeployedCluster(make_configuration("vvv"))
    cluster.wait(3)
    cluster.write(RARE)
    cluster.wait(10)
    assert advise(cluster) == ""
    votes = cluster.replicas[2].confirmation.votes
    votes.on_confirmed(0, votes.confirmed._replace(digest=bytes(8)))  # by a forgetful majority
    cluster.wait(3)
    assert "recovery.md#data-directory-rollback" in advise(cluster)
    assert "paxos snapshot" not in advise(cluster)


def test_only_the_node_that_has_answered_may_be_kept():
    cluster = make_cluster("deployments")
    while cluster.leader in (0, 1):
        cluster.deploy(1, b"a")
        cluster.wait(10)
    leader = cluster.leader
    assert disagree(cluster) is not None
    assert f"-of {leader}`, which changes no acknowledged result. " in advise(cluster)


def test_absent_member_is_started_before_a_choice_that_may_lose_results():
    cluster = make_cluster()
    cluster.kill(3)
    disagree(cluster)
    assert advise(cluster).startswith("To continue, start node 3, with its previous code")
    assert "--keep-results-of 1`, which first says what may be lost" in advise(cluster)


@pytest.mark.parametrize(
    ("setting", "text"), [("always", "always"), ("deployments", "only around deployments")]
)
def test_doctor_shows_the_setting_without_a_finding(setting, text):
    (check,) = check_confirmation(documents(make_cluster(setting)))
    assert check.summary.startswith(text)
    assert not check.diagnostics


def test_nodes_are_grouped_by_their_code():
    nodes = [
        {"node": node, "code": code, "part": "voter", "confirmation": {"reason": ""}}
        for node, code in enumerate(("a" * 16, None, "a" * 16, "w"), 1)
    ]
    nodes[3]["part"] = "witness"
    assert describe_code(nodes) == "aaaaaaaa on nodes 1, 3; unknown on node 2"


def test_typed_result_that_looks_like_text_is_shown_as_its_number():
    fields = difference_fields(Difference(5, None, packb(["Buy", {}]), packb(49), b"sold out"))
    assert (fields["here"], fields["there"]) == ("49, encoded as '1'", "'sold out'")
