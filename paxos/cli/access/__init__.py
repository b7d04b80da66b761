"""``paxos access``: management of the access control list (ACL)."""
