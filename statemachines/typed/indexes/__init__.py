"""Declared indexes: what they cover, the format of their entries, and lookups.

Code belongs here if it also works on an ordinary dictionary. Updating the entries in a transaction,
and caching them beside a snapshot, is the job of ``store``.

A lookup is defined over records, not over index entries. A caller who loops over
``find(prefix="sale/")`` to give a discount must get each record once. The price is that a count
over several items of a list takes linear time.
"""
