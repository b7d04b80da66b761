"""Fault injection for the simulator, with one function per fault type."""
