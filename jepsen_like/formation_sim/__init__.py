"""A simulator of cluster formation, joining, self-replacement and an operator's mistakes.

The rules, the wire formats and the order of durable writes are the production code of
``paxos.formation``. The disks, the network and Multi-Paxos itself are modeled.

Clusters have 1, 2, 3 or 5 nodes. Processes crash before and after every durable write, answers are
delayed, and disks are wiped, corrupted, unmounted and mounted late. An operator adds and removes
nodes, hides logs, copies and swaps directories, changes URLs and peer lists, and starts stray
nodes. The properties are:

- No second cluster serves while a listed host has a disk of the first.
- Every quorum holds all acknowledged writes, and no voter runs without its earlier votes.
- Restarts use up no node IDs, and a removed node does not come back with the same disk.
- No log with a decision is deleted or overwritten.
- No copied log is opened, and no copied directory becomes a member elsewhere.
- A node binds only to a cluster that lists it, or whose majority it lists.
- The voters grow only if they then tolerate more failures, all are running, and the new ones are
  neither brief nor stray.
- A directory that has been used with TLS is never used without it.
- If a quorum survives, the printed advice makes every host a member, and no other member remains.

A copy that starts at its original's URL before it was marked as a copy is a data directory
rollback. For example, B's directory is copied to D, and the two are then swapped. Only the peer
handshake can detect that, so the model assumes that it does at once, and the node replaces itself.
``docs/operate/recovery.md`` lists the rollbacks that real nodes can miss.

In most seeds, an empty node always has a permit from ``paxos bootstrap``, so that the properties
above do not depend on it. In a sixteenth, the operator starts, interrupts and repeats that command
at random, and all disks are lost three times. The properties are:

- A cluster forms only while a command runs that has seen no cluster. No permit is kept for later.
- The command succeeds only once a cluster has run.
- After the loss, every node waits and names the command, which then forms a cluster.

A quarter of the seeds have an archive, with the production code of its writer and of the choice
among its clusters. All disks are lost, the bucket fails, old disks return, and a staging cluster
shares the archive. The operator leaves settings in place or forgets them on a node, restores two
nodes, and overrides the wait for silent peers. The properties are:

- No restorable time within the retention is lost. No empty cluster, old predecessor or repeated
  point takes the place of newer data.
- A restore gives a state that the intended cluster has had, and never that of staging.
- Two clusters of one lineage never both keep writing after they have met.
- A staging cluster never retires production.
- In the end, one setting restores a healthy cluster.
"""
