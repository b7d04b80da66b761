"""A program opens and closes its node without ``with``."""

import paxos

node = paxos.blocking.open_node(data="data")
node.client.config.put("a", 1)
print(node.is_running, node.is_leader, node.failure)
node.close()
print(node.is_running)

# Output:
# True True None
# False
