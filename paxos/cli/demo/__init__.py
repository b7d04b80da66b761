"""``paxos demo``: the failover scenario, its output, and its sample configuration."""
