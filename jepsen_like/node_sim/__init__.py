"""The deterministic simulation of real nodes and clients, with one profile for each subject.

The nodes run in ``jepsen_like.world``, with their real event loop, connections and write-ahead log.
All profiles share three modules:

- ``context`` runs one seed, and records its events and its violation.
- ``hosts`` has the machines: their disks, and the crashes and restarts of their processes.
- ``votes`` checks what each node sends and recovers against what its log has synced.

Each subpackage is the profile of ``python -m jepsen_like simulate`` with its name, and its
docstring lists the faults and the properties. A violation is not shrunk.
"""
