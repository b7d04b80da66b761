"""An exhaustive model checker for the real ``paxos.core.consensus.agreement.Agreement`` objects."""
