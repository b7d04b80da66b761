"""A lock guards a transaction, and its tokens grow."""

import paxos

with paxos.blocking.open_local() as client:
    with client.lock("map") as lock:
        first = lock.token
        print(bool(client.config.transaction(lock.guard, put={"tiles": 4})))
    with client.lock("map") as lock:
        print(lock.token > first)

# Output:
# True
# True
