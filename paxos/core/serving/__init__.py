"""What a replica does with decided slots: execution, sessions, reads, watches and snapshots."""
