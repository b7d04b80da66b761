"""A site's till, which records sales even while the cluster is unreachable; see docs/edge/send.md.

Usage: python till.py EDGE_URL ITEM...
"""

import sys
from datetime import UTC, datetime

from sales import RecordSale

import paxos
from paxos import typed

edge_url, *items = sys.argv[1:]

with paxos.blocking.open_client(edge_url) as client:
    shop = typed.BlockingClient(client, "shop")
    for item in items:
        receipt = shop.send(RecordSale(item, sold_at=datetime.now(UTC)))
        print("sale", receipt.number, "is stored")  # on the edge's disk
