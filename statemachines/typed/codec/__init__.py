"""The conversion of annotated values to and from plain data, and the schemas that describe it.

Code belongs here if it serializes, validates or compares one value, wherever that is stored or
sent. It is above ``checks``, because a serializer refuses a nondeterministic ``default_factory``.
"""
