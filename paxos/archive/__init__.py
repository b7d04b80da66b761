"""Continuous backup: the archive's files, their upload and expiry, and the replay of a history.

Begin with ``writer``, which makes a node's decisions without I/O. ``uploader`` runs it on a node,
``store`` and ``s3`` hold the files, and ``format`` describes them.

``paxos restore``, ``paxos inspect``, ``paxos.open_history`` and a node with ``PAXOS_RESTORE`` share
the code that reads a history, so a message in ``points``, ``sources`` or ``timeline`` must suit all
four.
"""
