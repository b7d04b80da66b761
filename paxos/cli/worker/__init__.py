"""``paxos worker``: a worker that runs a program for each task."""
