"""Fencing tokens, which let a protected resource reject a holder whose lease has expired."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from statemachines.recipes.lease_holder import Held


class Place(NamedTuple):
    """The key that represents a holder or waiter, and the revision at which it was written."""

    key: str
    revision: int


class Fenced(Held):
    """A held resource with a fencing token. One key represents the holder until its lease ends."""

    _place: Place | None = None
    """Set by ``_take``."""

    @property
    def token(self) -> int:
        """The fencing token. It increases with each holder; protected resources must check it."""
        return self._taken().revision

    @property
    def guard(self) -> Mapping[str, int]:
        """A ``config.transaction`` condition that is true only while the resource is held."""
        return dict([self._taken()])

    def _taken(self) -> Place:
        if self._place is None:
            raise RuntimeError(f"{self._what} has not been acquired yet")
        return self._place
