"""Click parameter types for finite numbers and durations.

``click.FloatRange`` accepts ``nan``, because every comparison with ``nan`` is false. A run of
``nan`` seconds would never end.
"""

from __future__ import annotations

import math

import click

from paxos.input.quantities import QuantityInvalid, parse_seconds


class FiniteRange(click.FloatRange):
    """A ``FloatRange`` that rejects ``nan`` and infinity."""

    def convert(
        self, value: float, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Parse and validate the number."""
        number = float(super().convert(value, param, ctx))
        if not math.isfinite(number):
            self.fail(f"{value} is not a finite number.", param, ctx)
        return number


class Duration(FiniteRange):
    """A range of durations, written with or without units: 90, 90s or 1m30s."""

    def convert(
        self, value: float | str, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Parse the duration and return it in seconds."""
        try:
            seconds = parse_seconds(value) if isinstance(value, str) else value
        except QuantityInvalid as error:
            self.fail(str(error), param, ctx)
        return super().convert(seconds, param, ctx)
