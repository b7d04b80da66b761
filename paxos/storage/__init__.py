"""Durable storage for a node's write-ahead log (WAL) and snapshots.

``base`` defines the interface. The back ends are ``segments`` (the default), ``sqlite`` and
``memory``. They are blocking and independent of trio and the transport; the runtime decides when
they are called, and on which thread.
"""
