"""Quantiles of sorted data."""

from __future__ import annotations

import math
from collections.abc import Sequence


def quantile(ordered: Sequence[float], share: float) -> float:
    """Return the ``share`` quantile, using the nearest-rank method.

    Args:
        ordered: A non-empty sequence in ascending order.
        share: A fraction greater than 0 and at most 1.
    """
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)]
