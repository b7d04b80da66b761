"""``paxos cert``: management of a cluster's private certificate authority (CA)."""
