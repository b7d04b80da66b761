"""Benchmarks of multipaxos and of comparable systems. Not included in the wheel."""
