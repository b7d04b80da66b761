"""The deterministic simulation of edges: ``python -m jepsen_like simulate --profile edges``.

It runs the production follower, uploader, reporter, listings and both state machines on trio's
virtual clock. It models the cluster's consensus, the clients and the edge's disk, which
``jepsen_like.sim`` and the storage tests cover.

Programs write under lost and late messages, crashes, full disks, full quotas, compaction and
invalid certificates. There are no relays, and a violation is not shrunk. The properties are:

- Every acknowledged write is applied once and in order, or saved whole as a conflict.
- ``get``, ``list`` and ``effective`` show every acknowledged write.
- The copy never goes back, and has the cluster's keys and revisions as of its own revision.
- The copy has every setting that is older than its reported age, even behind a lagging replica.
- The edge never stops, and catches up within 10 minutes of the last fault, under sustained writes.
"""
