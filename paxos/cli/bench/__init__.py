"""``paxos bench``: load generation and measurement against a running cluster."""
