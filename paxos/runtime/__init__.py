"""The runtime: runs one replica on trio, with real clocks, disks and networks.

All tasks, clock reads and blocking calls of a node are in this package. It depends only on the
transport, storage and state machine interfaces; ``paxos.service`` chooses the implementations.

``node.Node`` runs the event loop, and four packages do the rest. None of them imports ``Node``, or
a package above it in this list. ``network`` and ``user_code`` do not import each other either.

- ``reporting``: status, metrics and log events. Begin with ``Reporter``.
- ``disk``: recovery, group commit, snapshots, free space and purges. Begin with ``LogWriter``.
- ``network``: connections, handshakes and backpressure. Begin with ``ConnectionManager``.
- ``user_code``: state machines that are slow, hang, fail or differ between nodes. Begin with
  ``UserCodeMonitor``.

A higher layer, such as the archive, the policy or an edge, attaches itself through a field of
``node.extensions``. ``runtime/extensions.py`` declares those fields and their interfaces.
"""
