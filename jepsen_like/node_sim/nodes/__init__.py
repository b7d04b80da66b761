"""The profile ``nodes``: faults of processes, disks and links under ``paxos.open_node``.

Clients append to lists and read them, through the leader, a follower or an embedded node. The
faults are clean stops, kills and power cuts, also between two disk operations and during recovery;
stalled, reset and half-open connections, and partitions; full disks, short writes and failed
fsyncs; and damage to one node's files. An operator transfers leadership, takes backups, adds,
removes and replaces members, and wipes a node as soon as its removal is reported. ``interruption``
and ``episodes`` have the faults that need exact timing. In the end, all nodes lose power once more.
The properties are:

- *durable votes*: A ``Prepare``, ``Promise`` or ``Accepted`` leaves only after the log has synced
  its record.
- *complete recovery*: A node starts with every ballot that its log has synced in any life. Each
  such vote is held, compacted or reported as unknown. An undamaged log finds no corruption.
- *covered compaction*: A node compacts only slots that one of its durable snapshots covers.
- *equal replicas*: All replicas apply the same command to the same state at each log position.
- *linearizable history*: Writes and linearizable reads are consistent with one order per key.
- *fresh reads*: A session read has what its client has seen. A read with ``max_age`` also has every
  write that was acknowledged before the age that it reports.
- *durable writes*: In the end, each acknowledged write is present once, at the position that its
  result named, and no refused write is. Every read has seen a prefix of the final list.
- *safe recovery*: If ``paxos recover`` would call a set of survivors safe, or a quorum, they have
  every acknowledged write.
- *safe removal*: When a change is reported as settled, a write quorum of its full voters has stored
  every earlier slot as decided.
- *no unexplained failure*: A running node stops only for a failed fsync. A start fails only for
  that, a full disk, or damage that may hide a promise. Nothing else reports corrupt data.
- *progress*: After the faults, every client writes, membership changes end, and every member
  repairs its log, stores new slots and is connected to all others. A node reports a full disk, and
  the others continue without it.

Read ``simulation`` first.
"""
