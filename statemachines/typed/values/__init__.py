"""The values that a typed machine handles, and the context of the call that handles them.

This is the lowest layer: annotations, records and their wire names, dates and time zones, msgpack,
``State`` and ``SortedMap``. Code belongs here if it needs no serializer, request or store.
"""
