"""A node's part in the cluster's policy. ``paxos.core.serving.policy`` is the replicated part."""
