"""Fleet management commands: ``paxos fleet``, ``paxos report`` and ``paxos rollout``."""
