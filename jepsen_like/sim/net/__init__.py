"""The simulated network: links between nodes, client connections, bandwidth and partitions."""
