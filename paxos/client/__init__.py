"""The client library.

``client`` is the trio client, ``aio`` and ``sync`` are its asyncio and blocking facades, and
``admin`` implements administrative requests. Replica selection and retries are in the sans-I/O
client, ``paxos.core.client.protocol``.

The calls of one pass of trio's scheduler share a message, which a small flush task sends. A caller
that has the client to itself sends its request and reads the response in its own task, because
switching tasks is a large part of one call.
"""
