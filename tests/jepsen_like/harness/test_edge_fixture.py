"""The fixture ``paxos_edge``."""

from __future__ import annotations

import pytest

import paxos
from paxos import typed
from tests.edge.shop import Sales, Sell, without_refunds
from tests.waiting import wait_until


@pytest.mark.slow
def test_offline_edge_serves_its_copy_and_catches_up_in_both_directions(paxos_node, paxos_edge):
    cloud = paxos_node.start({"shop": without_refunds}).client
    cloud.config.put("site/fps", 25)
    paxos_edge.start(["site/"])
    shop = typed.BlockingClient(cloud, "shop")
    with paxos.blocking.open_client() as client:
        for item, fps in ("tea", 25), ("jam", 26):
            with paxos_edge.offline():
                cloud.config.put("site/fps", fps + 1)
                receipt = typed.BlockingClient(client, "shop").send(Sell(item))
                with pytest.raises(paxos.RequestRefused):  # the edge forwards this
                    typed.BlockingClient(client, "shop").read(Sales(), timeout=0.2)
                assert client.config.get("site/fps", level="local").value == fps
                assert item not in shop.read(Sales())
            receipt.result()
            assert item in shop.read(Sales())
            wait_until(lambda fps=fps: client.config.get("site/fps", level="local").value > fps)


def test_wrong_order_of_calls_names_the_missing_one(paxos_edge):
    with pytest.raises(RuntimeError, match=r"paxos_node\.start"):
        paxos_edge.start(["site/"])
    with pytest.raises(RuntimeError, match=r"paxos_edge\.start"), paxos_edge.offline():
        pass
