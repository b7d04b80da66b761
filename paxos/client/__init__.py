"""The client library.

``client`` is the trio client, ``aio`` and ``sync`` are its asyncio and blocking facades, and
``admin`` implements administrative requests. Replica selection and retries are in the sans-I/O
client, ``paxos.core.client.protocol``.
"""
