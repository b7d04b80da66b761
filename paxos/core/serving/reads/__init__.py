"""Linearizable reads (the read barrier, ReadIndex in Raft) and bounded-staleness reads."""
