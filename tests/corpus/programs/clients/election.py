"""The winner of an election publishes its name."""

import paxos

with paxos.blocking.open_local() as client, client.elected("scheduler", "host-a") as term:
    print(term.held, client.elected("scheduler").leader())

# Output:
# True host-a
