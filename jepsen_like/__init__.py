"""Fault-injection testing, on virtual time (``sim``) and against real processes (``live``)."""
