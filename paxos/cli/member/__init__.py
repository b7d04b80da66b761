"""``paxos member``: listing and changing cluster membership."""
