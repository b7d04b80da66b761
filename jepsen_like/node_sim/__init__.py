"""The deterministic simulation of whole nodes: ``python -m jepsen_like simulate --profile nodes``.

It runs ``paxos.open_node`` and ``paxos.open_client`` in ``jepsen_like.world``, with the production
write-ahead log and snapshot files on a simulated disk. The main simulator has its own event loop,
connections and snapshot tasks, so only this profile runs those of ``paxos.runtime``.

Clients append to lists and read them, through the leader, a follower or an embedded node. The
faults are clean stops, kills and power cuts, also between two disk operations and during recovery;
stalled, reset and half-open connections, and partitions; full disks, short writes and failed
fsyncs. An operator transfers leadership, takes backups, and adds, removes and replaces members.
After the faults, all nodes lose power once more. The properties are:

- *durable votes*: A ``Prepare``, ``Promise`` or ``Accepted`` leaves only after the log has synced
  its record.
- *complete recovery*: A node starts with every ballot and vote that its log had synced, and finds
  no corruption.
- *covered compaction*: A node compacts only slots that one of its durable snapshots covers.
- *equal replicas*: All replicas apply the same command to the same state at each log position.
- *linearizable history*: Writes and linearizable reads are consistent with one order per key.
- *fresh reads*: A session read has what its client has seen. A read with ``max_age`` also has every
  write that was acknowledged before the age that it reports.
- *durable writes*: In the end, each acknowledged write is present once, at the position that its
  result named, and no refused write is. Every read has seen a prefix of the final list.
- *no unexplained failure*: A node stops only for a fault of its own disk. Nothing reports corrupt
  data, because no fault corrupts any.
- *progress*: After the faults, every client writes, the membership change ends, and every member
  catches up and is connected to all others.

Read ``simulation`` first. A violation is not shrunk.
"""
