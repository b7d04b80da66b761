"""Fault-injection testing, on virtual time and on real processes.

The docstring of ``jepsen_like.sim`` says which simulator serves which purpose.
"""
