"""Markers for control commands, which overtake the bulk writes of their connection.

A marker is a subclass of ``bytes``, so it passes through every wrapper of a client. It affects only
the order in which concurrent commands get their slots.
"""

from __future__ import annotations


class UrgentCommand(bytes):
    """A command whose order among others does not matter, such as a lease renewal."""

    __slots__ = ()


class LockHandoverCommand(UrgentCommand):
    """A command that takes or releases a lock.

    It does not overtake a command from ``submit_nowait``, which the lock may have to protect.
    """

    __slots__ = ()
