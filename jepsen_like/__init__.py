"""Fault-injection testing, on virtual time (``sim``) and on real processes (``live``, ``life``)."""
