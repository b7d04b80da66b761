"""A failed comparison and a missing key are false."""

import paxos

with paxos.blocking.open_local() as client:
    client.config.put("fps", 25)
    revision = client.config.get("fps").changed
    print([bool(client.config.compare_and_set("fps", revision, n)) for n in (30, 60)])
    print(client.config.get("fps").value, bool(client.config.get("other")))

# Output:
# [True, False]
# 30 False
