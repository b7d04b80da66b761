"""A key ends with its lease."""

import paxos

with paxos.blocking.open_local() as client:
    with client.lease(60) as lease:
        client.config.put("operator", "ann", lease=lease)
        print(client.config.get("operator").value)
    print(client.config.get("operator").value)

# Output:
# ann
# None
