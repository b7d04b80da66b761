"""Independent random streams, one per purpose.

The values that a link, node, fault or operation draws depend only on the seed and on its identity.
Removing a fault therefore changes no other random choice, which shrinking relies on. Runs are also
deterministic (invariant 15).
"""

from __future__ import annotations

import random


def stream(seed: int, purpose: str, *keys: int | str) -> random.Random:
    """Return the stream of one purpose, such as ``stream(seed, "loss", sender, to)``."""
    # A string seed is hashed with SHA-512, not `hash`, so it is equal in every process.
    return random.Random("/".join((str(seed), purpose, *map(str, keys))))
