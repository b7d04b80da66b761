"""Compares three replicas with three servers of each peer system, on one machine in one run.

``python -m benchmarks.peers`` starts new servers of each system in turn on loopback, measures them
under load, and kills some of them. Every system fsyncs a write before it acknowledges it. A system
that is not installed is reported as "not measured".
"""
