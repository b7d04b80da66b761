"""The runtime: runs one replica on trio, with real clocks, disks and networks.

All tasks, clock reads and blocking calls of a node are in this package. It depends only on the
transport, storage and state machine interfaces; ``paxos.service`` chooses the implementations.
"""
