"""Declared indexes: what they cover, the format of their entries, and lookups.

Code belongs here if it also works on an ordinary dictionary. Updating the entries in a transaction,
and caching them beside a snapshot, is the job of ``store``.
"""
