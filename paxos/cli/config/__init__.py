"""``paxos config``: commands for the configuration store, and parsers for its import formats."""
