"""A deployment template leaves ``PAXOS_ARCHIVE`` empty."""

import os

import paxos

os.environ["PAXOS_ARCHIVE"] = ""
with paxos.blocking.open_node(data="data") as node:
    print(node.is_running)

# Wrong in: 0.9.0 0.10.0 1.0.0 1.1.0
# Output:
# True
