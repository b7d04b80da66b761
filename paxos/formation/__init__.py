"""Cluster formation from a peer list: bootstrap, joining, replacement and moves.

``rules``, ``displaced_rules`` and ``member_rules`` decide, for a node without a log, with a log
from elsewhere, and with an open log. ``directory`` makes the decisions durable, and ``driver``
connects both to the network. ``paxos.peer_node`` assembles a node from them. ``bootstrap_rules``
decides for the command ``paxos bootstrap``.
"""
