"""``paxos task`` and ``paxos node``: commands for tasks and worker nodes."""
