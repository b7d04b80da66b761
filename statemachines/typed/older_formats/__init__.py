"""The stores and calls for a plain dataclass state, and for feature levels below 9.

Released programs and their logs run through this code, so its results must never change, not even
the wrong ones. New behavior belongs in ``store``.
"""
