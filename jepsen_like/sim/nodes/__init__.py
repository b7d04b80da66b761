"""A simulated node, with its disks, clocks and user code. Read ``node`` first."""
