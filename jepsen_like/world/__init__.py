"""A simulated world in which real nodes, clients and applications run from a seed.

Every process is a tree of tasks in one trio run, on virtual time. A process with asyncio code also
has an event loop of its own. The library finds its process through ``paxos.support.simulation``,
so nothing in it is patched. ``jepsen_like.harness.app_test`` and the ``nodes`` profile of
``simulate`` are built on this package.

Read ``simulation`` first, then ``process`` and ``network``.
"""
