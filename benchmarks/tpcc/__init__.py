"""An unofficial TPC-C on three embedded replicas, and on PostgreSQL with two standbys."""
