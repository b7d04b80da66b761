"""The boundaries of the formation rules, one decision at a time."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from paxos.cluster.lineage import Origin
from paxos.core.config import Configuration, Member, Part
from paxos.core.consensus.quorum import Quorums
from paxos.formation import messages
from paxos.formation.displaced_rules import DisplacedRules
from paxos.formation.member_rules import PROBATION_S, UNLISTED_PROBATION_S, MemberRules
from paxos.formation.messages import (
    BootstrapRecord,
    Candidate,
    ClusterView,
    Home,
    Phase,
    Probe,
    ProbeResponse,
)
from paxos.formation.placement import Placement
from paxos.formation.rules import UNLISTED_DELAY_S, ArchiveCheck, CandidateRules
from paxos.formation.steps import Bind, Copied, Open, Propose, Wait
from paxos.formation.survey import CALL_EXPIRY_S, CALL_WINDOW_S

CLUSTER = "c" * 32
BOOT = 99


def url(name):
    return f"tcp://{name}:1"


def node(name):
    return ord(name) - ord("a") + 1


def configuration(voters, learners=""):
    members = tuple(
        Member(node(name), node(name), Part(name in voters), url(name))
        for name in sorted(voters + learners)
    )
    return Configuration(2, Quorums.majority([m.voter for m in members if m.part]), members)


RECORD = BootstrapRecord(CLUSTER, configuration("a").members, {})


def view(name, latest, connected=None):
    nodes = latest.nodes if connected is None else tuple(map(node, connected))
    return ClusterView(node(name), latest, 1, True, tuple(n for n in nodes if n != node(name)), 9)


def answer(rules, name, own_view, **fields):
    response = ProbeResponse(url(name), node(name), record=RECORD, view=own_view, **fields)
    rules.record_response(url(name), rules.epoch, response)


def placement(name, peers):
    return Placement(url(name), tuple(map(url, sorted({*peers, name}))), is_listed=name in peers)


def candidate(name, peers):
    return CandidateRules(
        placement(name, peers), Candidate(1000), BOOT, 0.0, settings={}, rng=Random(0)
    )


def member(name, peers, *, is_joining=False, is_moving=False):
    me = Candidate(node(name), RECORD)
    return MemberRules(
        placement(name, peers), me, BOOT, 0.0, is_joining=is_joining, is_moving=is_moving
    )


@pytest.mark.parametrize(
    ("voters", "listed", "joins"),
    [
        ("ab", "a", False),
        ("ab", "ab", True),
        ("abc", "a", False),
        ("abc", "ab", True),
        ("abcd", "ab", False),
        ("abcd", "abc", True),
    ],
)
def test_empty_node_joins_only_if_it_lists_more_than_half_of_the_voters(voters, listed, joins):
    rules = candidate("x", listed + "x")
    answer(rules, "a", view("a", configuration(voters)))
    assert isinstance(rules.decide(0.0), Bind if joins else Wait)


@pytest.mark.parametrize(
    ("newcomers", "now", "joins"),
    [
        ("x", 3600.0, False),
        ("xc", 3600.0, False),
        ("xy", UNLISTED_DELAY_S - 1, False),
        ("xy", UNLISTED_DELAY_S, True),
    ],
)
def test_unlisted_node_joins_only_with_another_and_after_a_delay(newcomers, now, joins):
    rules = candidate("x", "abc")
    answer(rules, "a", view("a", configuration("abc")), newcomers=tuple(map(url, newcomers)))
    step = rules.decide(now)
    assert isinstance(step, Bind) if joins else "peers=()" in step.reason


@pytest.mark.parametrize("restore", ["", "latest", "41"])
def test_node_bound_to_a_cluster_without_quorum_says_why_it_does_not_restore(restore):
    me, check = Candidate(1000, RECORD), ArchiveCheck(restore)
    rules = CandidateRules(
        placement("b", "abc"), me, BOOT, 0.0, settings={}, rng=Random(0), archive=check
    )
    rules.record_response(url("a"), rules.epoch, ProbeResponse(url("a"), 1001, record=RECORD))
    reason = rules.decide(0.0).reason
    assert "has no quorum" in reason
    assert ("move every data directory aside" in reason) == bool(restore)


def test_node_gives_no_advice_to_start_again_while_a_peer_loads_the_restored_state():
    origin = Origin("d" * 32, 7, (), True, 0, (), "d" * 32)
    record = replace(RECORD, founders=configuration("a").members, origin=origin)
    me, check = Candidate(1000, record), ArchiveCheck("latest")
    rules = CandidateRules(
        placement("b", "abc"), me, BOOT, 0.0, settings={}, rng=Random(0), archive=check
    )
    rules.record_response(url("a"), rules.epoch, "connection refused")
    reason = rules.decide(0.0).reason
    assert f"{url('a')} does not serve it yet (connection refused)" in reason
    assert "aside" not in reason and "paxos recover" not in reason


def test_founder_listens_first_and_waits_while_its_old_cluster_calls():
    rules = candidate("a", "a")

    def decide_with_permit(now):
        rules.answer(Probe(permit=BOOT), now)
        return rules.decide(now)

    assert isinstance(decide_with_permit(CALL_WINDOW_S / 2), Wait)
    rules.answer(Probe(url=url("b"), cluster=CLUSTER), 1.0)
    assert CLUSTER in decide_with_permit(CALL_EXPIRY_S).reason
    assert isinstance(decide_with_permit(1.0 + CALL_EXPIRY_S), Bind)


@pytest.mark.parametrize(
    ("peers", "voters", "learners", "connected", "now", "outcome"),
    [
        ("abcde", "abc", "de", "abcde", PROBATION_S, 5),
        ("abd", "ab", "d", "abd", PROBATION_S, 3),
        ("abc", "abc", "de", "abcde", UNLISTED_PROBATION_S, 5),
        ("abcde", "abc", "de", "abcde", PROBATION_S - 1, "has run for 10 s"),
        ("abc", "abc", "de", "abcde", UNLISTED_PROBATION_S - 1, "has run for 60 s"),
        ("abcde", "abc", "de", "abde", PROBATION_S, "voter 3 is running"),
        ("abcde", "abc", "de", "abcd", PROBATION_S, "another node joins"),
        ("abcd", "abc", "d", "abcd", PROBATION_S, "another node joins"),
        ("a", "a", "de", "ade", UNLISTED_PROBATION_S, "names most of the voters"),
    ],
)
def test_learner_gets_a_vote_only_if_the_cluster_then_tolerates_more(
    *, peers, voters, learners, connected, now, outcome
):
    rules, latest = member("d", peers, is_joining=True), configuration(voters, learners)
    answer(rules, "a", view("a", latest, connected))
    answer(rules, "e", view("e", latest), phase=Phase.ELIGIBLE)
    assert rules.decide(0.0, view("d", latest)).may_serve
    step = rules.decide(now, view("d", latest))
    if isinstance(outcome, str):
        assert outcome in step.reason
    else:
        assert len(step.configuration.voters) == outcome


@pytest.mark.parametrize(
    ("peers", "leaders_peers", "voters", "restored_slot", "is_promoted"),
    [
        ("ade", "ade", "a", 8, True),
        ("ade", "ade", "a", 9, False),  # it may lack the restored state
        ("ade", "ade", "a", None, False),
        ("ade", "abe", "a", 8, False),
        ("ae", "ae", "a", 8, False),
        ("bde", "bde", "b", 8, False),
        ("abcde", "abcde", "abc", 8, False),
    ],
)
def test_peer_of_a_restored_node_votes_without_probation(
    peers, leaders_peers, voters, restored_slot, is_promoted
):
    origin = restored_slot and Origin("d" * 32, restored_slot, (), True, 0, (), "d" * 32)
    record, latest = replace(RECORD, origin=origin), configuration(voters, "de")
    me, leader = Candidate(node("d"), record), voters[0]
    rules = MemberRules(placement("d", peers), me, BOOT, 0.0, is_joining=True, is_moving=False)
    views = {name: replace(view(name, latest), leader=node(leader)) for name in leader + "de"}
    answer(rules, leader, views[leader], peers=tuple(map(url, leaders_peers)))
    answer(rules, "e", views["e"], phase=Phase.ELIGIBLE)
    step = rules.decide(0.0, views["d"])
    assert len(step.configuration.voters) == 3 if is_promoted else "has run for" in step.reason


def test_moved_node_neither_probes_nor_dials_the_urls_in_its_log():
    rules, latest = member("c", "cxy", is_moving=True), configuration("abc")
    own_view = view("c", latest, "")
    rules.record_response(
        url("x"), 0, ProbeResponse(url("x"), 1, (), RECORD, own_view, phase=Phase.MOVING)
    )
    rules.decide(0.0, own_view)
    assert set(rules.urls_to_probe(0.0, own_view)) == set(map(url, "cxy"))
    assert [rules.locate(latest, m.voter, m.url) for m in latest.members[:2]] == [url("x"), ""]


def test_move_of_a_quorum_forgets_the_urls_that_it_leaves_behind():
    latest = configuration("abc")
    rules = MemberRules(
        placement("y", "xyz"), Candidate(2, RECORD), BOOT, 0.0, is_joining=False, is_moving=True
    )
    rules.record_response(
        url("x"), 0, ProbeResponse(url("x"), 1, (), RECORD, view("a", latest, "b"))
    )
    rules.record_response(url("y"), 0, ProbeResponse(url("y"), 2, (), RECORD, boot=BOOT))
    step = rules.decide(0.0, view("b", latest, "a"))
    assert isinstance(step, Propose)
    assert [each.url for each in step.configuration.members] == [url("x"), url("y"), ""]
    rules.record_response(
        url("z"), 0, ProbeResponse(url("z"), 3, (), RECORD, phase=Phase.DISPLACED)
    )
    assert url("z") in rules.decide(0.0, view("b", latest, "a")).reason


@pytest.mark.parametrize(
    ("leader", "applied_through", "gives_way"), [(0, 9, True), (0, 10, False), (1, 9, False)]
)
def test_of_two_twins_only_one_that_is_cut_off_and_behind_gives_way(
    leader, applied_through, gives_way
):
    rules, twin_view = member("b", "abc"), view("b", configuration("abc"))
    answer(rules, "b", twin_view, boot=7)
    step = rules.decide(0.0, replace(twin_view, leader=leader, applied_through=applied_through))
    assert (step == Copied(url("b"))) is gives_way
    assert "another process runs as this node" in rules.conflict(0.0)[0]


def test_clone_that_keeps_the_host_name_of_its_original_does_not_open():
    rules = DisplacedRules(
        *(placement("x", "xyz"), Candidate(1, RECORD), BOOT, 0.0),
        node=1,
        home=Home(url("a")),
        is_confirmed=lambda: False,
        is_file_copy=lambda: False,
        path=Path("data"),
    )
    answer(rules, "a", None, boot=BOOT)
    assert "paxos member update 1" in rules.decide(0.0).reason


def test_copy_of_a_witness_is_told_to_use_member_replace():
    rules = DisplacedRules(
        *(placement("c", "abc"), Candidate(3, RECORD), BOOT, 0.0),
        node=3,
        home=Home(url("c")),
        is_confirmed=lambda: False,
        is_file_copy=lambda: True,
        path=Path("data"),
    )
    latest = configuration("abc")
    latest = replace(
        latest, members=(*latest.members[:2], latest.members[2]._replace(part=Part.WITNESS))
    )
    answer(rules, "a", view("a", latest, "b"))
    answer(rules, "c", None, boot=BOOT)
    reason = rules.decide(0.0).reason
    assert f"paxos member replace 3 --url {url('c')} DIR" in reason
    assert "replaces itself" not in reason


def test_spare_learner_probes_only_now_and_then():
    rules, latest = member("d", "abcd", is_joining=True), configuration("abc", "d")
    answer(rules, "a", view("a", latest))
    for now in (0.0, PROBATION_S):
        assert rules.urls_to_probe(now, view("d", latest))
        rules.decide(now, view("d", latest))
    assert rules.urls_to_probe(PROBATION_S + 1, view("d", latest)) == ()


def test_settled_node_with_all_connections_sends_no_probes():
    assert member("b", "abc").urls_to_probe(0.0, view("b", configuration("abc"))) == ()


def test_probe_of_release_0_7_has_only_its_flag():
    assert messages.decode_probe(b"\x01") == Probe(may_bootstrap=True)
    assert messages.encode_probe(Probe(True, url("a"))).startswith(b"\x01")


@pytest.mark.parametrize("home", "ad")
def test_restored_node_waits_for_foreign_logs_and_for_silent_peers(home):
    rules = DisplacedRules(
        placement("a", "abc"),
        Candidate(1, RECORD),
        BOOT,
        0.0,
        node=1,
        home=Home(url(home)),
        is_confirmed=lambda: True,
        is_file_copy=lambda: False,
        path=Path("a"),
        is_restored=True,
    )
    rules.record_response(url("d"), 0, "refused")
    answer(rules, "a", None, boot=BOOT)
    assert all(fact in rules.decide(3600.0).reason for fact in (url("b"), url("c"), "PAXOS_PEERS"))
    other = ProbeResponse(url("b"), 2, record=BootstrapRecord("d" * 32, RECORD.founders, {}))
    rules.record_response(url("b"), 0, other)
    assert "split brain" in rules.decide(60.0).reason
    rules.record_response(url("b"), 0, "refused")  # it may be restarting
    assert isinstance(rules.decide(61.0), Wait)
    rules.record_response(url("b"), 0, replace(other, phase=Phase.JOINING))
    rules.record_response(url("c"), 0, ProbeResponse(url("c"), 3))
    assert isinstance(rules.decide(61.0), Open)
