"""Detection of replicas whose states differ, and of the first command that differed."""
