"""Workloads: operation generators, and the small state machines that they run against."""
