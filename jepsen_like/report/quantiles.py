"""Quantiles of sorted data."""

from __future__ import annotations

import math
from collections.abc import Sequence


def quantile(sorted_values: Sequence[float], fraction: float) -> float:
    """Return the ``fraction`` quantile, using the nearest-rank method.

    Args:
        sorted_values: A non-empty sequence in ascending order.
        fraction: A fraction greater than 0 and at most 1.
    """
    return sorted_values[max(0, math.ceil(fraction * len(sorted_values)) - 1)]
