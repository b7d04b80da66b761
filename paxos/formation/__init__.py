"""Cluster formation from a peer list: bootstrap, joining, and replacement after a lost disk.

``rules`` decides, ``directory`` makes the decisions durable, and ``driver`` connects both to the
network. ``paxos.peer_node`` assembles a node from them.
"""
