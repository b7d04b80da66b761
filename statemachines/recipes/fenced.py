"""What is held with a fencing token, so that a holder that comes too late can be refused."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from statemachines.recipes.lease_holder import Held


class Place(NamedTuple):
    """A key that stands for what is held, and the revision at which it was written."""

    key: str
    revision: int


class Fenced(Held):
    """Something held that a key stands for, from its first write until its lease is over."""

    _place: Place | None = None
    """Set by ``_take``."""

    @property
    def token(self) -> int:
        """The fencing token: higher for each later holder. What is protected must check it."""
        return self._taken().revision

    @property
    def guard(self) -> Mapping[str, int]:
        """A condition for ``config.transaction``: true only while the cluster says it is held."""
        return dict([self._taken()])

    def _taken(self) -> Place:
        if self._place is None:
            raise RuntimeError(f"{self._what} was not held so far")
        return self._place
