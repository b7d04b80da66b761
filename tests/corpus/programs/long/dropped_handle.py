"""A program drops its node instead of closing it, and opens it again."""

import gc
import time

import paxos

paxos.blocking.open_node(data="data").client.config.put("fps", 25)
gc.collect()
time.sleep(5)
with paxos.blocking.open_node(data="data") as node:
    print(node.client.config.get("fps").value)

# Wrong in: 0.10.0 1.0.0 1.1.0
# Output:
# 25
