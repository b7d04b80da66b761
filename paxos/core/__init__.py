"""The Multi-Paxos core, without I/O or logging. Callers supply the time and the randomness.

It has three jobs, each in a package:

- ``consensus`` decides the log: proposer, acceptor, learner and leader election.
- ``serving`` applies the log to the state machines and answers clients.
- ``client`` is the other end of the client protocol: sessions, retries and failover.

``replica`` combines the first two, and turns ``events`` into ``effects``. The other modules here
define the types that the packages share. The invariant numbers in this package refer to the checks
in ``jepsen_like.sim.invariants``.
"""
