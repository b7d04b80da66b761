"""Simulated clients, one module for each workload. Read ``pacer`` and ``client_driver`` first."""
