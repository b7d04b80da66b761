"""Clusters, loads, state machines and measurements that the benchmarks import."""
