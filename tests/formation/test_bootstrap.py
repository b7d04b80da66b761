"""``paxos bootstrap``: which nodes wait for it, what it permits, and who may run it."""

from __future__ import annotations

import json
from dataclasses import replace
from random import Random

import pytest

import paxos
from paxos.cli.exits import Exit
from paxos.core.config import Configuration, Member, Part
from paxos.core.consensus.quorum import Quorums
from paxos.formation.bootstrap_rules import BootstrapRules, Formed
from paxos.formation.messages import BootstrapRecord, Candidate, ClusterView, Probe, ProbeResponse
from paxos.formation.placement import Placement
from paxos.formation.rules import ArchiveCheck, CandidateRules
from paxos.formation.steps import Bind, Restore, Wait
from paxos.net import handshake
from paxos.net.peer_identity import Identity, Role
from tests.formation.deployment import http_get

COMMAND = "`paxos bootstrap`"
URLS = ("tcp://a:1", "tcp://b:1", "tcp://c:1")
BOOT = 1
SECRET = b"a secret".hex() * 4
PUBLIC_HOST = "127.1"
"""It counts as public, like any other name, but connections to it stay on this machine."""


def empty(index, peers=URLS, **fields):
    fields = {"boot": index + 1, "needs_permit": True} | fields
    return ProbeResponse(peers[index], 10 + index, peers, **fields)


def member(index, leader=1, cluster="c" * 32):
    founders = tuple(Member(n + 1, 10 + n, Part.VOTER, url) for n, url in enumerate(URLS))
    latest = Configuration(1, Quorums.majority([each.voter for each in founders]), founders)
    view = ClusterView(index + 1, latest, leader, True, (), 0)
    return replace(empty(index), record=BootstrapRecord(cluster, founders, {}), view=view)


def first_peer(peers=URLS, archive=None, *, is_embedded=False, others_need_permit=False):
    """Return the rules of the first peer, which has found all peers empty."""
    placement = Placement(peers[0], peers, is_embedded=is_embedded)
    rules = CandidateRules(
        placement, Candidate(10), BOOT, 0.0, settings={}, rng=Random(0), archive=archive
    )
    restore = archive.restore if archive else ""
    for index, url in enumerate(peers):
        response = empty(index, peers, needs_permit=others_need_permit, restore=restore)
        rules.record_response(url, rules.epoch, response)
    return rules


def waits_for_command(step):
    return isinstance(step, Wait) and COMMAND in step.reason


# --- the rules of a node --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("url", "is_public"),
    [
        ("tcp://127.0.0.1:1", False),
        ("tls://127.8.9.1:1", False),
        ("ws://[::1]:1", False),
        ("wss://LocalHost/1", False),
        ("unix:///run/paxos.sock", False),
        ("memory://db", False),
        ("bus://rack-1/a", False),
        ("tcp://192.0.2.1:1", True),
        ("tls://[2001:db8::1]:1", True),
        ("wss://proxy.example/1", True),
        ("tcp://does-not-resolve.invalid:1", True),
        ("tcp://localhost.example:1", True),
        ("tcp://127.0.0.1.example:1", True),
    ],
)
def test_empty_nodes_wait_only_if_some_url_is_public(url, is_public):
    for peers in [(url,), ("tcp://127.0.0.1:0", url)]:
        step = first_peer(peers).decide(5.0)
        assert waits_for_command(step) if is_public else isinstance(step, Bind)


def test_embedded_node_waits_only_if_it_has_peers():
    assert isinstance(first_peer(URLS[:1], is_embedded=True).decide(5.0), Bind)
    assert waits_for_command(first_peer(is_embedded=True).decide(5.0))


def test_nodes_with_an_archive_need_no_command_unless_one_lacks_it():
    unused, restore = ArchiveCheck(has_archive=True), ArchiveCheck("latest", has_archive=True)
    assert isinstance(first_peer(archive=unused).decide(5.0), Bind)
    assert first_peer(archive=restore).decide(5.0) == Restore()
    assert waits_for_command(first_peer(archive=unused, others_need_permit=True).decide(5.0))


def test_permit_counts_only_for_its_process():
    rules = first_peer()
    rules.answer(Probe(permit=BOOT + 1), 5.0)
    assert waits_for_command(rules.decide(5.0))
    rules.answer(Probe(permit=BOOT), 5.0)
    assert isinstance(rules.decide(5.0), Bind)


def test_permit_does_not_override_a_silent_peer_and_is_not_kept_for_its_return():
    rules = first_peer()
    rules.record_response(URLS[2], rules.epoch, "connection refused")
    rules.answer(Probe(permit=BOOT), 5.0)
    assert waits_for_command(rules.decide(5.0))
    rules.record_response(URLS[2], rules.epoch, empty(2))
    assert waits_for_command(rules.decide(5.0))


@pytest.mark.parametrize("role", [*Role, None])
def test_only_nodes_and_administrators_may_send_a_permit(role):
    mismatch = handshake.identity_mismatch(handshake.encode_probe(b"\0"), Identity(role, "x", 0))
    assert (not mismatch) is (role in (Role.NODE, Role.ADMINISTRATOR))


# --- the rules of the command ---------------------------------------------------------------------


def decide(rules, *answers):
    return rules.decide(dict(zip(URLS, answers, strict=False)))


def test_command_permits_the_first_peer_and_ends_once_every_node_has_a_leader():
    rules = BootstrapRules()
    assert isinstance(decide(rules, empty(0), empty(1), empty(2)), Wait)
    assert rules.probe == Probe(permit=BOOT)
    assert isinstance(decide(rules, member(0, leader=0), empty(1), empty(2)), Wait)
    assert isinstance(decide(rules, member(0), member(1), member(2, leader=0)), Wait)
    assert decide(rules, member(0), member(1), member(2)) == Formed("c" * 32, is_new=True)


def test_command_finds_a_formed_cluster_although_a_node_is_down_and_one_is_empty():
    assert decide(BootstrapRules(), empty(0), "refused", member(2)) == Formed("c" * 32, False)


@pytest.mark.parametrize(
    ("expected", "answers", "fact"),
    [
        ("", (empty(0), empty(1), "refused"), "tcp://c:1: refused"),
        ("", (empty(0), empty(0, URLS[1:2])), "different peer lists"),
        ("", (empty(1),), f"PAXOS_PEERS={','.join(URLS)}"),
        ("", (empty(0), empty(1), member(2, leader=0)), "no node reports a leader"),
        ("", (member(0), member(1, cluster="d" * 32)), "several clusters"),
        ("d" * 32, (empty(0), empty(1), empty(2)), "expects cluster ddd"),
        ("d" * 32, (member(0),), "expects cluster ddd"),
    ],
)
def test_command_in_doubt_neither_permits_nor_succeeds(expected, answers, fact):
    rules = BootstrapRules(expected)
    assert fact in decide(rules, *answers).reason
    assert (rules.probe, rules.has_permitted) == (Probe(), False)


def test_command_that_has_seen_data_never_permits():
    rules = BootstrapRules()
    decide(rules, empty(0), empty(1), member(2, leader=0))
    assert isinstance(decide(rules, empty(0), empty(1), empty(2)), Wait)
    assert rules.probe == Probe()


# --- real processes -------------------------------------------------------------------------------


@pytest.fixture
def public(hosts):
    hosts.urls = {name: url.replace("127.0.0.1", PUBLIC_HOST) for name, url in hosts.urls.items()}
    return hosts


@pytest.mark.slow
def test_cluster_forms_only_on_command_and_never_again_after_losing_its_volumes(public):
    http_port = public.port + 6
    public.start("a", "--http", f"127.0.0.1:{http_port}")
    public.start("b")
    public.waits("ab", COMMAND)
    too_early = public.run("a", "bootstrap", "--timeout", "1", status=Exit.UNREACHABLE)
    assert public.urls["c"] in too_early
    public.start("c")
    public.waits("abc", "every peer is empty", COMMAND)
    status, body = http_get(http_port, "/readyz")
    assert (status, COMMAND in body) == (503, True)
    assert COMMAND in public.run("a", "status", status=Exit.UNREACHABLE)
    assert COMMAND in public.run("a", "config", "get", "k", "--timeout", "5", status=4)
    public.until(lambda: all(COMMAND in public.log(name) for name in "abc"))

    formed = json.loads(public.run("b", "bootstrap", "--json"))
    cluster, _ = public.healthy("abc")
    assert formed == {"cluster_id": cluster, "is_new": True}
    public.run("a", "config", "put", "k", "1")

    public.wipe("a")
    assert f"{cluster} has already formed" in public.run("a", "bootstrap")
    public.start("a")
    assert public.healthy("abc")[0] == cluster

    public.wipe("abc")
    public.start("abc")
    public.waits("abc", "every peer is empty", COMMAND)


@pytest.mark.slow
@pytest.mark.parametrize("hosts", ["tcp", "ws"], indirect=True)
def test_command_with_the_secret_waits_for_a_lone_server_to_start(public):
    public.peers, public.variables = "", {"PAXOS_SECRET": SECRET}
    public.launch("early", ["bootstrap"], public.environment("a"))
    public.until(lambda: "waiting: not every node answers" in public.log("early"))
    public.start("a")
    assert public.exit_status("early") == 0, public.logs()
    assert "formed cluster" in public.log("early")


@pytest.mark.slow
def test_only_an_administrator_can_bootstrap_nodes_with_certificates(public, tmp_path):
    ca, public.peers = tmp_path / "ca", "a"
    public.run("a", "cert", "init", "--shared", ca)
    public.run("a", "cert", "issue", "worker", "w", ca, "--shared", ca)
    public.start("a", "--tls-cert", str(ca / "tls/node-any.pem"))
    public.until(lambda: COMMAND in public.log("a"))
    for public.variables in (
        {},
        {"PAXOS_SECRET": SECRET},
        {"PAXOS_TLS_CERT": str(ca / "tls/worker-w.pem")},
        {"PAXOS_TLS_CA": str(ca / "tls/authority.pem"), "PAXOS_TOKEN": "x" * 43},
    ):
        assert "denied" in public.run("a", "bootstrap", status=Exit.UNREACHABLE)
        assert public.candidate("a")["record"] is None
    public.variables = {"PAXOS_TLS_CERT": str(ca / "tls/administrator-admin.pem")}
    assert "formed cluster" in public.run("a", "bootstrap")
    assert "already formed" in public.run("a", "bootstrap")


@pytest.mark.slow
def test_lone_embedded_node_and_a_server_with_an_archive_need_no_command(public, tmp_path):
    with paxos.blocking.open_node(data=tmp_path / "embedded", url=public.urls["b"]) as node:
        assert node.id == 1
    public.start("a", "--archive", str(tmp_path / "archive"), peers="a")
    public.healthy("a")
