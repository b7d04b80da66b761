"""Commands that create, run, monitor and upgrade replicas and edges."""
