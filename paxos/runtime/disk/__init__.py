"""A node's use of its storage: recovery, group commit, snapshots, free space and purges."""
