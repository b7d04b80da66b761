"""Consensus on one log: proposer, acceptor, learner, and the election of a leader.

``agreement`` states the safety argument, which rests on ten files. Read them in this order:
``ballot``, ``quorum``, ``core.config``, ``core.effects``, ``records``, ``acceptor``, ``learner``,
``proposer``, ``agreement`` and ``core.serving.executor``.
"""
