"""A key with a leading slash differs from one without."""

import paxos

with paxos.blocking.open_local() as client:
    client.config.put("a", 1)
    client.config.put("/a", 2)
    print(client.config.get("a").value, client.config.get("/a").value)

# Output:
# 1 2
