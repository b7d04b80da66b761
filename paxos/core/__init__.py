"""The Multi-Paxos core, without I/O or logging. Callers supply the time and the randomness.

Start with ``agreement`` for the safety argument, and with ``replica`` for the event handling. The
invariant numbers in this package refer to the checks in ``jepsen_like.sim.invariants``.
"""
