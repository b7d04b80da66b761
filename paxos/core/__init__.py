"""The Multi-Paxos core, without I/O or logging. Callers supply the time and the randomness."""
