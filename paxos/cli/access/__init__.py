"""``paxos access`` and ``paxos site``: management of the access control list (ACL)."""
