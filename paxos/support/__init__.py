"""Internal helpers that several layers share. They import nothing above ``paxos.core``."""
