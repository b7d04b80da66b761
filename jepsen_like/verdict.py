"""The three-valued verdict that every checker returns."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

Verdict = Literal["yes", "no", "unknown"]
"""``yes``: the property holds. ``no``: it is violated. ``unknown``: the check was inconclusive."""


def worst_verdict(verdicts: Iterable[Verdict]) -> Verdict:
    """Combine verdicts: ``no`` overrides ``unknown``, which overrides ``yes``.

    An empty input gives ``unknown``.
    """
    seen = set(verdicts)
    if "no" in seen:
        return "no"
    return "yes" if seen == {"yes"} else "unknown"
