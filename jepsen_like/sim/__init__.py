"""Deterministic simulation testing of production replicas.

Time, disks and the network are simulated, and one seed determines the whole run. Read
``simulation`` first, then ``node`` and ``invariants``. A run uses no real clock, socket or file,
and does not use trio.
"""
