"""The limits on state digests, for the results record and for the archive."""

DIGEST_TIME_FRACTION = 0.002
"""The largest share of the time that is spent on state digests."""

STATE_BYTES_MAX = 128 * 1024
"""A larger state gets a digest only at shutdown, because hashing blocks the event loop.

This concerns only the state machines that report no effects.
"""
