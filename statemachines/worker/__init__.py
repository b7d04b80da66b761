"""The task worker. It runs beside a cluster, is not replicated, and may do I/O."""
