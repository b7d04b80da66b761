"""A node's status, metrics and log events. No protocol decision depends on them."""
