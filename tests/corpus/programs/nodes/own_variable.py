"""The program has its own variable ``PAXOS_SYNC``."""

import os

import paxos

os.environ["PAXOS_SYNC"] = "true"
with paxos.blocking.open_node(data="data") as node:
    print(node.is_running)

# Wrong in: 0.10.0 1.0.0 1.1.0
# Output:
# True
