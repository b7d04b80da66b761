"""The latest release and this tree confirm each other's results; an upgrade keeps the setting."""

from __future__ import annotations

import json

import pytest

from paxos.core.config import FEATURE
from tests.formation.conftest import hosts, shops  # noqa: F401 - fixtures
from tests.formation.shop_cluster import EMPTY_ORDER, ORIGINAL, REJECTING, SKIPPING
from tests.golden import release
from tests.selection import ROOT

# ruff: noqa: F811 - the arguments name the imported fixtures

pytestmark = pytest.mark.slow

OLD = release.LATEST.feature


@pytest.fixture
def old_release(unpacked):
    """The variables that make a host run the release."""
    return {"PYTHONPATH": f"{unpacked(release.LATEST)}:{ROOT}", "PYTHONSAFEPATH": "1"}


def known_levels(shops):
    return [shops.status(name)["feature_known"] for name in "abc"]


@pytest.mark.parametrize("setting", ["deployments", "always"])
def test_either_release_leads_under_load_and_the_setting_stays(shops, old_release, setting):
    shops.variables = dict.fromkeys("abc", old_release)
    shops.form()
    shops.run("policy", "--confirm", "always")  # without it, the next command leaves no trace
    shops.run("policy", "--confirm", setting)
    with shops.under_load():
        for upgraded, expected in (("a", [FEATURE, OLD, OLD]), ("b", [FEATURE, FEATURE, OLD])):
            del shops.variables[upgraded]
            shops.deploy(upgraded, ORIGINAL)
            assert known_levels(shops) == expected
            for leader in "ac":
                shops.make_leader(leader)
                shops.wait_for_orders()
        del shops.variables["c"]
        shops.deploy("c", ORIGINAL)
        shops.run("upgrade")
        shops.deploy("a", ORIGINAL)  # it replays the log from slot 1
        shops.make_leader("a")
        assert shops.status("a")["configuration"]["feature"] == FEATURE
        assert json.loads(shops.run("policy", "--json"))["confirm"] == setting
    assert not shops.failures


@pytest.mark.parametrize(("leader", "kept", "number"), [("a", "c", 100), ("c", "a", 1)])
def test_choice_ends_a_disagreement_between_the_releases(shops, old_release, leader, kept, number):
    shops.variables = dict.fromkeys("abc", old_release)
    shops.form(ORIGINAL, REJECTING, SKIPPING)
    del shops.variables["a"]
    shops.deploy("a", ORIGINAL)
    shops.make_leader(leader)
    shops.place_disputed(EMPTY_ORDER, key="empty")
    shops.wait_until_held("abc")
    shops.run("snapshot", "--keep-results-of", shops.node_id(kept))
    assert shops.place(EMPTY_ORDER, key="empty") == number
    shops.verify()
