"""Fault injection for the simulator: ``nemesis`` calls one function for each fault type."""
