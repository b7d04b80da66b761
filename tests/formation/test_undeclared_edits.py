"""An edit without a new version is deployed under load, and one affected command arrives.

Each test follows docs/operate/recovery.md. ``under_load`` ends by comparing all nodes with the
ledger.
"""

from __future__ import annotations

import pytest

import paxos
from tests.formation.shop import PlaceOrder
from tests.formation.shop_cluster import EMPTY_ORDER, ORIGINAL, REJECTING

pytestmark = pytest.mark.slow


def test_command_in_the_log_makes_the_first_node_refuse_the_edit(shops, hosts):
    first, _, _ = shops.form()
    with shops.under_load():
        assert isinstance(shops.place(EMPTY_ORDER), int)
        shops.wait_for_orders()
        shops.stop(first)
        shops.start(first, REJECTING)
        assert hosts.exit_status(first) != 0
        assert "this code does not reproduce the log" in hosts.log(first)
        shops.start(first, ORIGINAL)
    assert not shops.failures


def test_command_before_the_last_snapshot_keeps_its_result(shops):
    names = "".join(shops.form())
    with shops.under_load():
        assert isinstance(shops.place(EMPTY_ORDER), int)
        shops.run("snapshot")
        shops.deploy(names, REJECTING)
        assert shops.place(PlaceOrder("empty again", 0)) is None
    assert not shops.failures


@pytest.mark.parametrize("moment", ["during", "after"])
def test_command_around_the_first_restart_outvotes_that_node_until_a_rollback(shops, moment):
    first, _, _ = shops.form()
    with shops.under_load():
        if moment == "during":
            shops.stop(first)
            assert isinstance(shops.place(EMPTY_ORDER), int)
            shops.start(first, REJECTING)
        else:
            shops.deploy(first, REJECTING)
            assert isinstance(shops.place(EMPTY_ORDER), int)
        shops.wait_until_outvoted(first)
        shops.wait_for_orders()
        shops.deploy(first, ORIGINAL)
    assert not shops.failures


def test_only_edited_node_leads_and_is_outvoted_and_rejoins_by_a_snapshot(shops):
    first, second, third = shops.form()
    with shops.under_load():
        shops.deploy(first, REJECTING)
        shops.make_leader(first)
        assert isinstance(shops.place(EMPTY_ORDER), int)
        shops.wait_until_outvoted(first)
        shops.wait_for_orders()
        assert "it is outvoted" in shops.run("snapshot")
        shops.wait_for_check()
        shops.deploy(second + third, REJECTING)
    assert not shops.failures


@pytest.mark.parametrize("leader", [pytest.param("original", marks=pytest.mark.gate), "edited"])
def test_command_while_the_second_node_is_down_waits_for_its_vote(shops, leader):
    first, second, third = shops.form()
    with shops.under_load():
        shops.deploy(first, REJECTING)
        if leader == "edited":
            shops.make_leader(first)
        shops.stop(second)
        shops.place_disputed(EMPTY_ORDER, key="empty")
        shops.wait_until_held(first + third)
        for key in (None, "new"):
            refusal = shops.place(PlaceOrder(f"key {key}", 1), key=key)
            assert isinstance(refusal, paxos.RequestRefused)
            assert "PlaceOrder in slot" in str(refusal)
        with shops.connect() as client, client.lock("deployment"):
            client.config.put("banner", "back soon")
            assert client.config.get("banner").value == "back soon"

        shops.start(second, REJECTING)
        shops.wait_until_outvoted(third)
        assert shops.place(EMPTY_ORDER, key="empty") is None
        shops.wait_for_orders()
        shops.deploy(third, REJECTING)


def test_command_after_the_second_restart_outvotes_the_unedited_leader(shops):
    first, second, third = shops.form()
    with shops.under_load():
        shops.deploy(first + second, REJECTING)
        assert shops.place(EMPTY_ORDER) is None
        shops.wait_until_outvoted(third)
        shops.wait_for_orders()
        shops.deploy(third, REJECTING)
    assert not shops.failures


@pytest.mark.parametrize("deployments", [2, pytest.param(20, marks=pytest.mark.nightly)])
def test_rolling_deployments_of_correct_code_fail_no_request(shops, deployments):
    shops.form()
    with shops.under_load():
        for number in range(deployments):
            names = sorted("abc", key=shops.leads, reverse=bool(number % 2))
            harmless_edit = ORIGINAL.replace("count < 0", f"count + {number} < {number}")
            shops.deploy("".join(names), harmless_edit)
            shops.wait_for_orders()
    assert not shops.failures
