"""Fencing tokens, which let a protected resource reject a holder whose lease has expired."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from statemachines.recipes.lease_holder import LeasedResource


class LeasedKey(NamedTuple):
    """The key that represents a holder or waiter, and the revision at which it was written."""

    key: str
    revision: int


class FencedResource(LeasedResource):
    """A held resource with a fencing token. One key represents the holder until its lease ends."""

    _holder_key: LeasedKey | None = None
    """Set by ``_acquire_with_lease``."""

    @property
    def token(self) -> int:
        """The fencing token. It increases with each holder; protected resources must check it."""
        return self._require_holder_key().revision

    @property
    def guard(self) -> Mapping[str, int]:
        """A ``config.transaction`` condition that is true only while the resource is held."""
        return dict([self._require_holder_key()])

    def _require_holder_key(self) -> LeasedKey:
        if self._holder_key is None:
            raise RuntimeError(f"{self._description} has not been acquired yet")
        return self._holder_key
