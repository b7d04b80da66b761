"""``paxos snapshot --keep-results-of`` and ``policy --confirm``, with replicas that disagree."""

from __future__ import annotations

import json
import re
from contextlib import suppress

import pytest

import paxos
from paxos import typed
from paxos.cli.exits import Exit
from paxos.tasks import task
from tests.formation.deployment import TIMEOUT_S
from tests.formation.shop import PlaceOrder
from tests.formation.shop_cluster import (
    EMPTY_ORDER,
    NONDETERMINISTIC,
    ORIGINAL,
    REJECTING,
    SKIPPING,
)

pytestmark = pytest.mark.slow


def archived_through(location):
    with suppress(paxos.HistoryUnavailable):
        return max((each.last for each in paxos.open_history(location).ranges), default=0)
    return 0


def test_keep_chooses_among_three_results_and_no_losing_task_runs(shops, hosts):
    receipts = set()

    @task(kind="receipt")
    def record_receipt(customer: str, number: int) -> None:
        receipts.add((customer, number))

    shops.form(ORIGINAL, REJECTING, SKIPPING)
    shops.make_leader("a")
    kept, order = shops.node_id("c"), PlaceOrder("empty", 0, wants_receipt=True)
    assert "nothing to choose" in shops.run("snapshot", "--keep", kept, status=Exit.REFUSED)
    with shops.connect() as client, client.tasks.worker(record_receipt):
        assert shops.place(PlaceOrder("before", 1, wants_receipt=True)) == 1
        hosts.until(lambda: receipts)
        shops.place_disputed(order, key="empty")
        shops.wait_until_held("abc")
        refusal = shops.run("snapshot", status=Exit.REFUSED)
        assert "no node took a snapshot" in refusal
        assert "machines are held" in refusal and "paxos recover" not in refusal
        assert receipts == {("before", 1)}

        assert f"kept the results of node {kept}" in shops.run("snapshot", "--keep", kept)
        assert shops.place(order, key="empty") == 101
        assert shops.place(PlaceOrder("after", 1, wants_receipt=True)) == 102
        hosts.until(lambda: len(receipts) >= 3)
    assert receipts == {("before", 1), ("empty", 101), ("after", 102)}
    shops.verify()
    hosts.kill("abc")
    shops.form()
    shops.verify()


@pytest.mark.parametrize("setting", ["always", "deployments"])
def test_step_that_status_gives_after_nondeterminism_changes_no_result(shops, hosts, setting):
    shops.form(*[NONDETERMINISTIC] * 3)
    shops.make_leader("b")
    if setting == "always":
        shops.place_disputed(EMPTY_ORDER)
    else:
        shops.run("policy", "--confirm", setting)
        hosts.until(lambda: not any(shops.confirmation(name, "reason") for name in "abc"))
        assert isinstance(shops.place(EMPTY_ORDER), int)
    shops.wait_until_held("abc")
    report = shops.run("status", status=Exit.DIVERGED)
    assert re.search(r"code: \w{8} on nodes \d, \d, \d\n", report)
    shops.run(*re.search(r"Restart no node yet. Run `paxos (.*?)`", report)[1].split())
    shops.deploy("abc", ORIGINAL)
    shops.verify()


def test_edge_queue_names_the_disagreement_and_drains_after_it(shops, hosts):
    def queue(*options, status=0):
        return shops.run("edge", "queue", "--endpoints", edge.url, *options, status=status)

    shops.form(ORIGINAL, REJECTING, SKIPPING)
    urls, data = hosts.listed("abc").split(","), hosts.root / "site"
    with paxos.blocking.open_edge(urls, data, scope=["site/"], listen=hosts.urls["d"]) as edge:
        shop = typed.BlockingClient(edge.client, "shop")
        receipts = [shop.send(EMPTY_ORDER)]
        shops.wait_until_held("abc")
        receipts.append(shop.send(PlaceOrder("after", 1)))
        hosts.until(lambda: hosts.status("d")["edge"]["send_queues"][0]["hold"])
        assert "held (disagreement)" in queue()
        assert "the replicas disagree on the result of" in queue()
        assert "cannot help" in queue("--skip", status=Exit.REFUSED)
        assert hosts.status("d")["edge"]["connected"]
        shops.run("snapshot", "--keep-results-of", shops.node_id("c"))
        assert [each.result(timeout=TIMEOUT_S) for each in receipts] == [100, 101]
        assert "held" not in queue()


def test_keep_needs_accept_loss_if_the_third_node_is_gone(shops, hosts):
    shops.form(ORIGINAL, REJECTING, ORIGINAL)
    kept, gone = shops.node_id("b"), shops.node_id("c")
    with shops.under_load():
        hosts.wipe("c")
        shops.place_disputed(EMPTY_ORDER)
        shops.wait_until_held("ab")
        assert "PlaceOrder in slot" in str(shops.place(PlaceOrder("refused", 1)))
        assert "node 9" in shops.run("snapshot", "--keep", 9, status=Exit.REFUSED)
        assert "does not respond" in shops.run("snapshot", "--keep", gone, status=Exit.UNREACHABLE)
        refusal = shops.run("snapshot", "--keep", kept, status=Exit.REFUSED)
        assert f"node {gone} does not respond" in refusal
        assert "--accept-loss" in refusal

        report = json.loads(shops.run("snapshot", "--keep", kept, "--accept-loss", "--json"))
        assert (report["node"], len(report["losses"])) == (kept, 1)
        shops.ledger[EMPTY_ORDER.customer] = None
        shops.wait_for_orders()
        shops.start("c", REJECTING)
        hosts.healthy("abc")
        shops.deploy("ab", REJECTING)


def test_keep_needs_accept_loss_after_the_third_node_has_replaced_itself(shops, hosts):
    shops.form(ORIGINAL, REJECTING, ORIGINAL)
    kept, gone = shops.node_id("b"), shops.node_id("c")
    hosts.wipe("c")
    hosts.until(lambda: all(shops.confirmation(name, "reason") for name in "ab"))
    shops.place_disputed(EMPTY_ORDER)
    shops.wait_until_held("ab")
    shops.start("c", REJECTING)
    hosts.healthy("abc")
    assert f"node {gone} was removed" in shops.run("snapshot", "--keep", kept, status=Exit.REFUSED)
    assert "the same code" in shops.run("snapshot", "--keep", kept, "--accept-loss")


def test_archive_waits_for_the_choice_and_restores_the_kept_state(shops, hosts):
    hosts.variables["PAXOS_ARCHIVE"] = archive = str(hosts.root / "archive")
    shops.form(ORIGINAL, REJECTING, SKIPPING)
    shops.make_leader("a")

    def wait_for_archive():
        slot = max(shops.status(name)["applied_through"] for name in "abc")
        hosts.until(lambda: archived_through(archive) >= slot)

    assert shops.place(PlaceOrder("before", 1)) == 1
    wait_for_archive()
    shops.place_disputed(EMPTY_ORDER, key="empty")
    shops.wait_until_held("abc")
    disputed_slot = min(shops.status("a")["differs"].values())
    shops.stop("a")  # a node that stops uploads all that it may
    shops.start("a", ORIGINAL)
    shops.wait_until_held("abc")
    assert 0 < archived_through(archive) < disputed_slot

    shops.run("snapshot", "--keep", shops.node_id("c"))
    assert shops.place(EMPTY_ORDER, key="empty") == 101
    shops.verify()
    wait_for_archive()
    hosts.wipe("abc")
    hosts.variables["PAXOS_RESTORE"] = "latest"
    shops.form()  # with code that cannot compute the kept result
    shops.verify()


def test_policy_turns_confirmation_on_and_off(shops, hosts):
    def wait_for_reason(reason):
        hosts.until(lambda: all(shops.confirmation(name, "reason") == reason for name in "abc"))

    shops.form()
    assert json.loads(shops.run("policy", "--json"))["confirm"] == "always"
    with shops.under_load():
        assert "confirm: deployments" in shops.run("policy", "--confirm", "deployments")
        wait_for_reason("")
        assert "only around deployments" in shops.run("doctor", "--json", status=None)
        assert "confirm: always" in shops.run("policy", "--confirm", "always")
        wait_for_reason("the policy requires it")
        note = "still wait for a majority"
        assert note in shops.run("member", "quorums", "--phase1", 3, "--phase2", 1)
        assert note in shops.run("doctor", "--json", status=None)
        assert note not in shops.run("member", "quorums", "--majority")
    assert not shops.failures


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("snapshot --accept-loss", "--accept-loss belongs to --keep"),
        ("snapshot --keep 1 --purge", "without --node and --purge"),
        ("snapshot --keep 1 --node 1", "without --node and --purge"),
        ("snapshot --keep 0", "--keep"),
        ("policy --confirm never", "'always', 'deployments'"),
    ],
)
def test_usage_errors(shops, command, message):
    assert message in shops.run(*command.split(), status=Exit.USAGE)
