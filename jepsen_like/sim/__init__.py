"""Deterministic simulation testing of production replicas.

Time, disks and the network are simulated, and one seed determines the whole run. A run uses no real
clock, socket or file, and does not use trio.

Read ``simulation`` first, then ``nodes.node`` and ``invariants``. ``world`` is the event queue, and
``cluster`` joins the ``nodes`` with the ``net``. ``clients``, ``admin`` and ``faults`` act on that
cluster. ``runs`` plans a run, and saves, shrinks and reports it.

Each simulator in ``jepsen_like`` replaces a different part of the system, so they are not merged:

- ``sim``, this package, tests the protocol and the state machines. It runs ``paxos.core`` with an
  event loop of its own, and checks the invariants as it goes. Run it after a change of the core.
- ``explore`` is a model checker. It tries every schedule of the consensus code, but only in tiny
  clusters.
- ``deploy_sim`` tests the confirmation of results, while replicas run code that differs.
- ``formation_sim`` tests how clusters form and nodes join, with an operator's mistakes. It models
  Multi-Paxos.
- ``node_sim`` tests whole nodes, edges and clients, including ``paxos.runtime``, which this
  package replaces. It runs them in ``jepsen_like.world``, as users' application tests do.

Two more use real processes, sockets and disks, so a seed does not repeat their timing:

- ``live`` injects faults into a cluster, and checks the clients' history.
- ``life`` takes one deployment through the manual's procedures, to test where features meet.
"""
