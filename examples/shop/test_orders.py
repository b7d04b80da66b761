import pytest
from shop import Buy, Orders, Restock, machine

import paxos
from paxos import typed


def test_last_lamp_is_sold_once(paxos_node):
    node = paxos_node.start({"shop": machine})
    shop = typed.BlockingClient(node.client, "shop")
    shop.submit(Restock("lamp", 1))
    order = shop.submit(Buy("ann@example.org", "lamp"))
    with pytest.raises(paxos.CommandFailed, match="out of stock"):
        shop.submit(Buy("bob@example.org", "lamp"))
    assert shop.read(Orders()) == [order]
