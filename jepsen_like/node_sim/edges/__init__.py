"""The profile ``edges``: edges that follow a cluster, upload to it, and send it commands.

Each edge is a real node with the production follower, uploader, sender and reporter. The cluster is
a real node too, with one voter, because the other profiles cover consensus. There are no relays.
Read ``simulation`` first, then either scenario.

In one seed of five, programs write to the configuration store, under lost and late messages,
crashes, power cuts, full disks, full quotas, compaction and invalid certificates. The properties:

- Every acknowledged write is applied once and in order, or saved whole as a conflict.
- ``get``, ``list`` and ``effective`` show every acknowledged write.
- The copy never goes back, and has the cluster's keys and revisions as of its own revision.
- The copy has every setting that is older than its reported age, even behind a lagging replica.
- The edge catches up within 10 minutes of the last fault, under sustained writes.

In the other seeds, programs ``send`` commands to a typed machine, and an operator resends, skips
and dismisses. Commands are rejected, crash, or cause each kind of hold. The faults are lost and
late messages, crashes on both sides, full disks and queues, deployments, days that pass, restores
of the cluster, and one copy of each site's directory, which runs beside the original or replaces
it. The properties are:

- *exactly-once send*: No command is applied twice. One that was rejected or skipped is not applied
  later, except by another copy of the directory.
- *send order*: The commands of a directory are applied in the order of their numbers.
- *no silent loss*: Each acknowledged command is applied, or is listed as a rejection until it is
  dismissed, or was named as lost in the hold that an operator decided about. An uploaded command
  can be sent again for a day, unless its space is needed.
- *faithful resend*: A resent command draws the same UUID. If its result has changed, no later
  command runs until an operator has decided.
- *justified rejection*: Only a command's own code or an operator rejects it. Its outcome is
  uncertain only if the directory was copied.
- *justified hold*: An edge reports a restore or a copy only after one of them.
- *correct receipt*: A receipt waits for the cluster, and then reports what the cluster did.
- *queues drain*: Every queue is empty within 20 minutes of the last fault. An operator helps only
  with conflicts, changed results, oversized commands and too many rejections.

In both, an edge that stops violates *no unexplained failure*.
"""
