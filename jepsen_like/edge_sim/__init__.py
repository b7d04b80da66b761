"""The deterministic simulation of edges: ``python -m jepsen_like simulate --profile edges``.

It runs the production follower, uploader, reporter, listings and both state machines on trio's
virtual clock. It models the cluster's consensus, the clients and the edge's disk, which
``jepsen_like.sim`` and the storage tests cover.
"""
