"""Elections, lost locks and waits under slow commands, scans, migrations and slow links.

Three service processes each embed a replica and hold a lock with the default lease. One of them
generates the load, while a separate client writes small values and records how long each waits.
Slow commands sleep, so that replicas on shared cores act as if each had its own. Scans compute.
"""
