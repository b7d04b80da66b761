"""An exhaustive model checker for the real ``paxos.core.agreement.Agreement`` objects."""
