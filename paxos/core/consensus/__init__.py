"""Consensus on one log: proposer, acceptor, learner, and the election of a leader.

``agreement`` states the safety argument, which rests on ten files. Read them in this order:
``ballot``, ``quorum``, ``core.config``, ``core.effects``, ``records``, ``acceptor``, ``learner``,
``proposer``, ``agreement`` and ``core.serving.executor``.

The modules for batching and flow control only delay, drop or repeat messages, so they cannot affect
safety:

- ``group_commit`` lets a batch wait for busy clients, so that they share an fsync.
- ``thrifty`` sends Accepts at once to only a quorum, and in batches to the other voters.
- ``late_learning`` lets a follower without clients apply several slots in one pass.
- ``proposal_queue`` and ``work_window`` limit the work in flight, so that lease renewals and small
  writes can overtake bulk writes.
- ``peer_window`` limits the data that is queued for a slow voter.
- ``send_filter`` repeats a message only if it was lost.
"""
