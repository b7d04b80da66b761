"""Membership change workflows: step order, waiting, and resuming after an interruption."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from paxos import cluster as cluster_file
from paxos.client.admin.requests import AdminDone, AdminRefused
from paxos.cluster import ClusterFile
from paxos.core.config import Configuration, Member, Part
from paxos.core.consensus.quorum import Quorums
from paxos.errors import OutcomeUnknown
from paxos.operations import membership_plans as plans
from paxos.operations.changes import CatchUpTimeout, Changes, JoinRequest
from paxos.operations.membership_plans import DirectoryTaken, PlanRefused
from tests.operations.clusters import THREE, FakeCluster, RecordingObserver, configuration, member

TIMEOUT_S = 30.0
URL_4 = "tcp://127.0.0.1:7004"


@pytest.fixture
def file(tmp_path: Path) -> ClusterFile:
    machines = {"config": "statemachines.edge_config:EdgeConfig"}
    return cluster_file.bootstrap_cluster(tmp_path / "cluster", replicas=3, machines=machines)


class ChangeHarness:
    """A fake cluster, and the progress events of a workflow on it."""

    def __init__(self, latest: Configuration = THREE) -> None:
        self.cluster = FakeCluster(latest)
        self.told = RecordingObserver()
        self.changes = Changes(self.cluster, self.told, TIMEOUT_S)

    def what(self) -> list[object]:
        return [event[0] for event in self.told.events]


async def test_added_node_joins_catches_up_and_votes(file: ClusterFile, tmp_path: Path) -> None:
    stage = ChangeHarness()

    def run_the_node(event: tuple[Any, ...]) -> None:
        joined = stage.cluster.latest.members[-1]
        assert joined.part is Part.LEARNER or event == ("changed", 3)
        if event[0] == "waiting":
            stage.cluster.start(joined, 40)
        elif event == ("catching up", 4, 40, 100):
            stage.cluster.running[joined.url]["applied_through"] = 100

    stage.told.react = run_the_node
    joining = JoinRequest(URL_4, tmp_path / "node-4", priority=3)
    made = await stage.changes.add(file, [joining])
    voter = made.member(4)
    assert voter is not None
    assert (voter.part, voter.priority) == (Part.VOTER, 3)
    assert made.quorums == Quorums.majority([each.voter for each in made.members])
    assert stage.cluster.settled == [2, 3]
    assert stage.what()[:2] == ["changed", "joined"]
    own = cluster_file.load(tmp_path / "node-4" / "cluster.toml")
    assert own.identity(4).cluster == file.cluster
    assert own.voter(4) == voter.voter


async def test_interrupted_add_resumes_with_its_existing_directory(
    file: ClusterFile, tmp_path: Path
) -> None:
    stage = ChangeHarness()
    joining = JoinRequest(URL_4, tmp_path / "node-4")
    with pytest.raises(CatchUpTimeout, match="responded") as late:
        await stage.changes.add(file, [joining])
    assert not late.value.appeared
    first = stage.cluster.latest.member(4)
    assert first is not None
    assert first.part is Part.LEARNER
    stage.cluster.start(first)
    made = await stage.changes.add(file, [joining])
    assert made.member(4) == first._replace(part=Part.VOTER)
    assert made.next_node == 5


async def test_node_that_does_not_catch_up_stays_a_learner(
    file: ClusterFile, tmp_path: Path
) -> None:
    stage = ChangeHarness()
    await stage.changes.add(file, [JoinRequest(URL_4, tmp_path / "n", Part.LEARNER)])
    stage.cluster.start(stage.cluster.latest.members[-1], 40)
    with pytest.raises(CatchUpTimeout, match="caught up") as late:
        await stage.changes.promote({4: (Part.VOTER, None)})
    assert late.value.appeared
    assert stage.cluster.latest.version == 2


async def test_promotion_ignores_another_incarnation_at_the_same_url(
    file: ClusterFile, tmp_path: Path
) -> None:
    stage = ChangeHarness()
    await stage.changes.add(file, [JoinRequest(URL_4, tmp_path / "n", Part.LEARNER)])
    joined = stage.cluster.latest.members[-1]
    stage.cluster.start(joined._replace(incarnation=5))
    with pytest.raises(CatchUpTimeout):
        await stage.changes.promote({4: (Part.VOTER, None)})
    assert ("waiting", 4, "node 4 (another incarnation) responds at that URL") in stage.told.events


async def test_replace_proceeds_when_the_dead_node_cannot_confirm_the_join(
    file: ClusterFile, tmp_path: Path
) -> None:
    """With a witness in the quorum, the full voter that died is one of those that must confirm."""
    stage = ChangeHarness()
    answer = stage.cluster.reconfigure

    async def unsettled(wanted: Configuration) -> AdminDone:
        done = await answer(wanted)
        if wanted.member(1) is not None and wanted.version > 1:
            raise OutcomeUnknown("no answer in time")
        return done

    stage.cluster.reconfigure = unsettled  # type: ignore[method-assign]
    joining = JoinRequest(URL_4, tmp_path / "n", Part.LEARNER)
    with pytest.raises(CatchUpTimeout):
        await stage.changes.replace(file, {1: joining})
    learner = stage.cluster.latest.member(4)
    assert learner is not None
    assert stage.told.events[0] == ("changed", 2)
    stage.cluster.silent = True
    with pytest.raises(OutcomeUnknown):
        await stage.changes.add(file, [JoinRequest("tcp://127.0.0.1:7005", tmp_path / "m")])


async def test_join_that_loses_a_race_gets_the_next_id(file: ClusterFile, tmp_path: Path) -> None:
    stage = ChangeHarness()
    stage.cluster.race = [plans.with_member(THREE, member(4))]
    url = "tcp://127.0.0.1:7009"
    await stage.changes.add(file, [JoinRequest(url, tmp_path / "n", Part.LEARNER)])
    assert [each.node for each in stage.cluster.latest.members] == [1, 2, 3, 4, 5]
    assert not (tmp_path / "n" / "node-4").exists()
    assert cluster_file.load(tmp_path / "n" / "cluster.toml").node(5).url == url


async def test_join_that_is_refused_leaves_no_directory_behind(
    file: ClusterFile, tmp_path: Path
) -> None:
    stage = ChangeHarness()
    stage.cluster.refuse = ["another change is not settled yet"]
    with pytest.raises(AdminRefused, match="not settled"):
        await stage.changes.add(file, [JoinRequest(URL_4, tmp_path / "n")])
    assert list((tmp_path / "n").iterdir()) == []
    assert stage.cluster.latest == THREE


async def test_join_at_a_members_url_or_in_a_used_directory_is_refused(
    file: ClusterFile, tmp_path: Path
) -> None:
    stage = ChangeHarness()
    with pytest.raises(PlanRefused, match="node 2 already listens at"):
        await stage.changes.add(file, [JoinRequest(member(2).url, tmp_path / "n")])
    (tmp_path / "used").mkdir()
    (tmp_path / "used" / "file").touch()
    with pytest.raises(DirectoryTaken, match="not an empty directory"):
        await stage.changes.add(file, [JoinRequest(URL_4, tmp_path / "used")])
    with pytest.raises(DirectoryTaken, match="not the cluster file of a joining node"):
        await stage.changes.add(file, [JoinRequest(URL_4, file.path.parent)])
    assert stage.cluster.latest == THREE


async def test_join_with_the_directory_of_a_node_that_was_removed_is_refused(
    file: ClusterFile, tmp_path: Path
) -> None:
    stage = ChangeHarness()
    joining = JoinRequest(URL_4, tmp_path / "n", Part.LEARNER)
    await stage.changes.add(file, [joining])
    await stage.changes.remove([4])
    with pytest.raises(PlanRefused, match="IDs are never reused"):
        await stage.changes.add(file, [joining])


async def test_join_rejects_a_directory_created_for_another_url(
    file: ClusterFile, tmp_path: Path
) -> None:
    stage = ChangeHarness()
    await stage.changes.add(file, [JoinRequest(URL_4, tmp_path / "n", Part.LEARNER)])
    with pytest.raises(
        PlanRefused, match=f"created for node 4 at {URL_4}, not at tcp://elsewhere:1"
    ):
        await stage.changes.add(
            file, [JoinRequest("tcp://elsewhere:1", tmp_path / "n", Part.LEARNER)]
        )
    assert [each.url for each in stage.cluster.latest.members][3:] == [URL_4]


async def test_voters_are_demoted_before_they_are_removed() -> None:
    five = configuration(*(member(node) for node in range(1, 6)))
    stage = ChangeHarness(five)
    await stage.changes.remove([1, 5])
    demoted, left = stage.cluster.history[1:]
    assert [each.node for each in demoted.members if each.part is Part.LEARNER] == [1, 5]
    assert [each.node for each in left.members] == [2, 3, 4]
    assert stage.cluster.settled == [2, 3]


async def test_removal_interrupted_after_demotion_resumes_with_the_last_step() -> None:
    stage = ChangeHarness(plans.with_demoted_members(THREE, [3]))
    await stage.changes.remove([3])
    assert [each.node for each in stage.cluster.latest.members] == [1, 2]
    assert len(stage.cluster.history) == 2


async def test_already_decided_removal_only_waits_for_completion() -> None:
    witnessed = configuration(*THREE.members, member(4, Part.WITNESS))
    stage = ChangeHarness(plans.with_demoted_members(witnessed, [4]))
    made = await stage.changes.remove([4])
    assert made == stage.cluster.latest
    assert stage.cluster.settled == [2]
    stage.cluster.silent = True
    with pytest.raises(OutcomeUnknown):
        await stage.changes.remove([4])


async def test_invalid_removal_changes_nothing() -> None:
    stage = ChangeHarness()
    with pytest.raises(PlanRefused, match="no voters left"):
        await stage.changes.remove([1, 2, 3])
    with pytest.raises(PlanRefused, match="not a member"):
        await stage.changes.remove([3, 8])
    assert stage.cluster.history == [THREE]


async def test_dead_node_is_replaced_at_its_url_without_changing_the_voter_count(
    file: ClusterFile, tmp_path: Path
) -> None:
    stage = ChangeHarness(configuration(member(1), member(2), member(3, priority=2)))
    del stage.cluster.running[member(3).url]
    joining = JoinRequest(member(3).url, tmp_path / "n")

    def run_the_node(event: tuple[Any, ...]) -> None:
        if event == ("joined", 4):
            stage.cluster.start(stage.cluster.latest.members[-1])

    stage.told.react = run_the_node
    made = await stage.changes.replace(file, {3: joining})
    assert [(each.node, each.part, each.priority) for each in made.members] == [
        (1, Part.VOTER, 0),
        (2, Part.VOTER, 0),
        (4, Part.VOTER, 2),
    ]
    sizes = [len(each.quorums.voters) for each in stage.cluster.history]
    assert sizes == [3, 3, 3, 3]


async def test_change_is_replanned_after_a_concurrent_change() -> None:
    stage = ChangeHarness()
    theirs = replace(THREE, version=2, members=(member(1, priority=9), *THREE.members[1:]))
    stage.cluster.race = [theirs]
    made = await stage.changes.remove([3])
    assert made.member(1) == member(1, priority=9)
    assert made.member(3) is None


async def test_no_op_change_creates_no_new_configuration() -> None:
    stage = ChangeHarness()
    made = await stage.changes.apply(lambda now: plans.with_updated_members(now, THREE.members))
    assert made == THREE
    assert stage.cluster.settled == [1]
    assert stage.cluster.history == [THREE]


async def test_change_rejected_by_the_leader_raises_its_reason() -> None:
    stage = ChangeHarness()
    stage.cluster.refuse = ["node 3 cannot be reached"]
    with pytest.raises(AdminRefused, match="cannot be reached"):
        await stage.changes.remove([3])
    assert stage.cluster.history == [THREE]


async def test_timed_out_change_reports_what_the_leader_is_waiting_for() -> None:
    stage = ChangeHarness()
    stage.cluster.running[member(2).url] |= {
        "role": "leader",
        "change": "to configuration 2: node 3",
    }
    stage.cluster.silent = True
    with pytest.raises(OutcomeUnknown, match="the change to configuration 2: node 3"):
        await stage.changes.remove([3])


async def test_witness_joins_in_one_change_once_it_is_running(
    file: ClusterFile, tmp_path: Path
) -> None:
    stage = ChangeHarness()
    joining = JoinRequest(URL_4, tmp_path / "w", Part.WITNESS)

    def run_the_node(event: tuple[Any, ...]) -> None:
        if event == ("joined", 4):
            own = cluster_file.load(tmp_path / "w" / "cluster.toml").node(4)
            stage.cluster.start(Member(4, own.incarnation, Part.WITNESS, own.url))

    stage.told.react = run_the_node
    made = await stage.changes.add(file, [joining])
    witness = made.member(4)
    assert witness is not None
    assert (witness.part, made.version) == (Part.WITNESS, 2)
    assert stage.what()[0] == "joined"
    assert stage.what()[-1] == "changed"
    assert made.quorums == Quorums.majority([each.voter for each in made.members])
    assert await stage.changes.add(file, [joining]) == made


async def test_witness_directory_cannot_be_reused_for_another_role(
    file: ClusterFile, tmp_path: Path
) -> None:
    stage = ChangeHarness()
    with pytest.raises(CatchUpTimeout):
        await stage.changes.add(file, [JoinRequest(URL_4, tmp_path / "w", Part.WITNESS)])
    with pytest.raises(PlanRefused, match="created for a node that is a witness"):
        await stage.changes.add(file, [JoinRequest(URL_4, tmp_path / "w")])
    assert stage.cluster.history == [THREE]


async def test_witness_is_replaced_by_a_witness_in_one_change(
    file: ClusterFile, tmp_path: Path
) -> None:
    stage = ChangeHarness(configuration(member(1), member(2), member(3, Part.WITNESS)))

    def run_the_node(event: tuple[Any, ...]) -> None:
        if event == ("joined", 4):
            own = cluster_file.load(tmp_path / "w" / "cluster.toml").node(4)
            stage.cluster.start(Member(4, own.incarnation, Part.WITNESS, own.url))

    stage.told.react = run_the_node
    made = await stage.changes.replace(file, {3: JoinRequest(URL_4, tmp_path / "w")})
    assert [(each.node, each.part) for each in made.members] == [
        (1, Part.VOTER),
        (2, Part.VOTER),
        (4, Part.WITNESS),
    ]
    assert made.version == 2


async def test_witness_cannot_be_promoted() -> None:
    stage = ChangeHarness(configuration(member(1), member(2), member(3, Part.WITNESS)))
    with pytest.raises(PlanRefused, match="has no state"):
        await stage.changes.promote({3: (Part.VOTER, None)})
    assert len(stage.cluster.history) == 1
