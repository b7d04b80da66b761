"""A single node has its own variable ``PAXOS_PEER``, which it never connects to."""

import os

import paxos

os.environ["PAXOS_PEER"] = "127.0.0.1:1"
with paxos.blocking.open_node(data="data") as node:
    print(node.is_running)

# Wrong in: 0.8.0 0.9.0 0.10.0 1.0.0 1.1.0
# Output:
# True
