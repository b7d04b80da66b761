"""A simulator of cluster formation, joining, self-replacement and an operator's mistakes.

The rules, the wire formats and the order of durable writes are the production code of
``paxos.formation``. The disks, the network and Multi-Paxos itself are modeled.
"""
