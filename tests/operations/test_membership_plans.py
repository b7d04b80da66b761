"""Planning the next configuration: members, roles, quorums, and invalid requests."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos.core.config import Part
from paxos.core.consensus.quorum import Quorums, QuorumSets
from paxos.core.errors import ConfigurationInvalid
from paxos.operations import membership_plans as plans
from paxos.operations.membership_plans import PlanRefused, QuorumChoice
from tests.operations.clusters import THREE, configuration, member


def test_joining_node_is_a_learner_and_consumes_an_id() -> None:
    made = plans.with_member(THREE, member(4))
    assert (made.version, made.next_node) == (2, 5)
    assert made.member(4) == member(4, Part.LEARNER)
    assert made.quorums == THREE.quorums


@pytest.mark.parametrize("node", [2, 3, 5])
def test_join_with_an_out_of_sequence_id_is_rejected(node: int) -> None:
    with pytest.raises(PlanRefused, match="next node of this cluster is node 4"):
        plans.with_member(THREE, member(node))


def test_promoted_learners_make_the_majority_larger() -> None:
    joined = plans.with_member(plans.with_member(THREE, member(4)), member(5))
    made = plans.with_updated_members(joined, [member(4), member(5)])
    assert made.version == joined.version + 1
    assert made.quorums == Quorums.majority([each.voter for each in made.members])
    assert made.quorums.phase2 == 3


def test_removal_shrinks_the_majority_and_does_not_free_ids() -> None:
    five = configuration(*(member(node) for node in range(1, 6)))
    demoted = plans.with_demoted_members(five, [2, 5])
    assert [each.part for each in demoted.members] == [1, 0, 1, 1, 0]
    left = plans.without_members(demoted, [2, 5])
    assert [each.node for each in left.members] == [1, 3, 4]
    assert left.quorums == Quorums.majority([each.voter for each in left.members])
    assert left.next_node == five.next_node == 6


def test_replacement_inherits_role_priority_and_quorum_membership() -> None:
    one, two, three, four = (member(node).voter for node in (1, 2, 3, 4))
    sets = frozenset({frozenset({one, two})})
    before = replace(
        configuration(
            member(1, priority=7), member(2), member(3, Part.WITNESS), member(4, Part.LEARNER)
        ),
        quorums=QuorumSets(frozenset({one, two, three}), sets, sets),
    )
    made = plans.with_replacements(before, {1: member(4, Part.LEARNER)})
    assert made.member(4) == member(4, Part.VOTER, 7)
    assert made.member(1) == member(1, Part.LEARNER, 7)
    assert isinstance(made.quorums, QuorumSets)
    assert made.quorums.phase1_sets == {frozenset({four, two})}
    assert made.quorums.voters == {four, two, three}


def test_witness_is_replaced_directly_by_a_new_node() -> None:
    before = configuration(member(1), member(2), member(3, Part.WITNESS))
    made = plans.with_replacements(before, {3: member(4, Part.WITNESS)})
    assert made.members == (member(1), member(2), member(4, Part.WITNESS))
    assert (made.next_node, made.quorums) == (5, Quorums.majority(made.quorums.voters))
    with pytest.raises(PlanRefused, match="next node of this cluster is node 4"):
        plans.with_replacements(before, {3: member(5, Part.WITNESS)})
    again = plans.with_replacements(made, {3: member(4, Part.WITNESS)})
    assert plans.equal_except_version(made, again)


def test_repeated_member_replacement_is_a_no_op() -> None:
    before = configuration(member(1, Part.LEARNER), member(2), member(3), member(4))
    again = plans.with_replacements(before, {1: member(4, Part.LEARNER)})
    assert plans.equal_except_version(before, again)


def test_witness_joins_as_a_voter_and_is_removed_on_demotion() -> None:
    two = configuration(member(1), member(2))
    made = plans.with_member(two, member(3, Part.WITNESS))
    assert made.member(3) == member(3, Part.WITNESS)
    assert made.quorums == Quorums.majority([member(node).voter for node in (1, 2, 3)])
    assert plans.with_demoted_members(made, [3]).members == two.members
    sizes = QuorumChoice(sizes=(3, 1))
    assert plans.with_member(two, member(3, Part.WITNESS), sizes).quorums.is_phase2(
        {member(2).voter}
    )


def test_changing_voters_with_custom_quorums_requires_new_quorums() -> None:
    own = replace(THREE, quorums=Quorums(THREE.quorums.voters, 3, 1))
    with pytest.raises(PlanRefused, match="custom quorums") as refused:
        plans.with_demoted_members(own, [3])
    assert "--phase1" in refused.value.hint
    made = plans.with_demoted_members(own, [3], QuorumChoice(sizes=(2, 1)))
    assert made.quorums == Quorums(frozenset({member(1).voter, member(2).voter}), 2, 1)
    assert plans.with_demoted_members(own, [3], QuorumChoice(majority=True)).quorums.is_phase2(
        {member(1).voter, member(2).voter}
    )


def test_explicit_quorum_sets_are_resolved_from_node_ids() -> None:
    choice = QuorumChoice(phase1_sets=((1, 2), (1, 3)), phase2_sets=((1,),))
    made = plans.with_updated_members(THREE, (), choice)
    assert made.quorums.is_phase2({member(1).voter})
    assert not made.quorums.is_phase1({member(2).voter, member(3).voter})
    assert plans.quorums_text(made.quorums) == "phase 1: {1,2} or {1,3}; phase 2: {1}"


def test_non_intersecting_quorums_and_unknown_nodes_are_rejected() -> None:
    with pytest.raises(ConfigurationInvalid, match="might not intersect"):
        plans.with_updated_members(THREE, (), QuorumChoice(sizes=(1, 1)))
    with pytest.raises(PlanRefused, match="includes node 9"):
        plans.with_updated_members(
            THREE, (), QuorumChoice(phase1_sets=((9,),), phase2_sets=((1,),))
        )


def test_error_distinguishes_a_removed_member_from_an_unknown_node() -> None:
    left = plans.without_members(plans.with_demoted_members(THREE, [3]), [3])
    with pytest.raises(PlanRefused, match="no longer a member"):
        plans.require_member(left, 3)
    with pytest.raises(PlanRefused, match="not a member"):
        plans.require_member(left, 4)


def test_last_voter_cannot_be_removed() -> None:
    with pytest.raises(PlanRefused, match="no voters left"):
        plans.without_members(THREE, [1, 2, 3])
    with pytest.raises(PlanRefused, match="no voters left"):
        plans.with_demoted_members(THREE, [1, 2, 3])
