"""The profile ``feed``: consumers of a change feed, on three whole nodes.

A writer inserts, changes, deletes and reorders the items of a typed state. One consumer follows the
leader, and one a nearby replica. Each stores a batch and its cursor atomically. In some runs, two
publishers mirror a dictionary into the store. The faults are crashes and pauses of those programs;
kills, power cuts and partitions of nodes, mostly the leader; purges; rolling deployments with and
without a migration; buffers that overflow; and restores to an earlier slot. The properties are:

- *exact copy*: After every complete batch, a consumer has the state at its cursor. That state comes
  from a replay of the log without a feed.
- *each change once*: Between resets, a consumer sees the commands' numbers without a gap.
- *no needless loss*: A cursor is lost only after an overflow, a purge, or a restore before it.
- *progress*: After the faults, every consumer and the published prefix reach the final state.

A restore replays a prefix of the log under a new cluster ID, so it does not call ``skip_numbers``.
Read ``simulation`` first.
"""
