"""Quotas and the feature level as an operator sees them, on real processes."""

from __future__ import annotations

import re

import pytest

import paxos
from paxos import typed
from paxos.core.config import FEATURE
from tests.cli.replicas import json_lines, replicas
from tests.evolution import shop
from tests.waiting import wait_until

pytestmark = pytest.mark.slow


def test_status_warns_of_a_pending_upgrade_and_later_of_an_exhausted_quota(tmp_path):
    with replicas(tmp_path / "c") as cluster:
        text = cluster.config.read_text()
        cluster.config.write_text(re.sub(rf"(?m)^feature = {FEATURE}", "feature = 12", text))
        cluster.start(1, 2, 3)
        cluster.leader()
        # The upgrade is refused until every node has connected to the leader.
        wait_until(
            lambda: len({row["ballot"] for row in cluster.status().values()}) == 1,
            "all replicas follow one leader",
        )
        pending = cluster("status", "--check")
        assert pending.exit_code == 0
        assert "paxos upgrade" in " ".join(pending.stderr.split())

        upgraded = cluster("upgrade")
        assert upgraded.exit_code == 0, upgraded.output
        assert "upgrade" not in cluster("status").stderr
        assert (
            json_lines(cluster("quota", "--state", "1KiB", "--json"))[0]["state_bytes_max"] == 1024
        )
        assert cluster("config", "put", "a", "x" * 1000).exit_code == 0
        full = cluster("config", "put", "b", "1")
        assert full.exit_code == 1
        assert "quota exceeded" in full.stderr
        checked = cluster("status", "--check")
        assert checked.exit_code == 1
        assert "paxos quota --machine config" in " ".join(checked.stderr.split())

        # A replay must switch rules at the same slot as the first run did.
        # The other nodes hold that run's state. An earlier digest would not do: it covers the slot,
        # and the leader writes the roster of state machines a heartbeat after the upgrade.
        cluster.wait_equal()
        cluster.kill(1)
        cluster.start(1)
        cluster.wait_equal()
        assert "quota exceeded" in cluster("config", "put", "b", "1").stderr
        assert cluster("config", "delete", "a").exit_code == 0
        assert cluster("config", "put", "b", "1").exit_code == 0
        assert cluster("status", "--check").exit_code == 0


def plain_shop():
    return typed.Machine(shop.Shop, shop.Restock, check_determinism=False)


def test_status_warns_of_idempotency_keys_near_their_quota_and_names_the_setting(tmp_path):
    machine = "shop=tests.cli.cluster.test_quota:plain_shop"
    with replicas(tmp_path / "c", "tcp", 1, "segments", "--machine", machine) as cluster:
        cluster.start(1)
        assert "2.0 GiB" in cluster("quota", "--machine", "shop").stdout
        assert "--keys" in cluster("quota", "--machine", "shop", "--state", "1GiB").stderr
        assert (
            "no state machine is named"
            in cluster("quota", "--machine", "sop", "--keys", "1KiB").stderr
        )
        usage = json_lines(cluster("quota", "--machine", "shop", "--keys", "1KiB", "--json"))[0]
        assert usage == {"machine": "shop", "count": 0, "bytes": 0, "bytes_max": 1024}
        with paxos.blocking.open_client(cluster.config) as client:
            orders = typed.BlockingClient(client, "shop")
            for key in "abcde":
                orders.submit(shop.Restock("lamp"), key=key)
            early = cluster("status", "--check")
            assert early.exit_code == 0
            assert "86% of their quota" in " ".join(early.stderr.split())
            assert "paxos quota --machine shop --keys SIZE" in " ".join(early.stderr.split())
            orders.submit(shop.Restock("lamp"), key="f")
            with pytest.raises(paxos.CommandFailed, match="quota exceeded"):
                orders.submit(shop.Restock("lamp"), key="g")
            assert cluster("status", "--check").exit_code != 0
            assert cluster("quota", "--machine", "shop", "--keys", "1MiB").exit_code == 0
            assert orders.submit(shop.Restock("lamp"), key="g") == 7
