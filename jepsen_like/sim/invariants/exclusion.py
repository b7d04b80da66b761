"""Invariant 22: two clients never both believe that they hold a lock.

A client believes that it holds the lock until it sends a release, or until its lease's TTL has
passed since it sent the last acknowledged grant or renewal.
"""

from __future__ import annotations

from dataclasses import dataclass

from jepsen_like.sim.invariants.violation import require

TRUSTED_TTL_FRACTION = 0.98
"""The part of a TTL that simulated clients rely on. Real ones keep a wider margin for drift."""


@dataclass(slots=True)
class _Lease:
    ttl_s: float
    renewed_at: float


class MutualExclusionChecker:
    """The beliefs of all clients about one lock, timed by ``ClockChecker.fastest_clock_s``."""

    def __init__(self) -> None:
        self._leases: dict[int, _Lease] = {}
        # The lease of each token that was not released.
        self._lease_by_held_token: dict[int, int] = {}

    def on_grant(self, lease: int, ttl_s: float, sent_at: float) -> None:
        """Record an acknowledged grant."""
        self._leases[lease] = _Lease(ttl_s, sent_at)

    def on_renew(self, lease: int, sent_at: float, now: float) -> None:
        """Record an acknowledged renewal."""
        if (lease_state := self._leases.get(lease)) is not None:
            lease_state.renewed_at = max(lease_state.renewed_at, sent_at)
            self._check_single_holder(now)

    def on_acquire(self, token: int, lease: int, now: float) -> None:
        """Record an acknowledged acquisition."""
        self._lease_by_held_token[token] = lease
        self._check_single_holder(now)

    def on_revoke(self, lease: int) -> None:
        """Record that a client is about to revoke its lease."""
        self._leases.pop(lease, None)

    def on_release(self, token: int) -> None:
        """Record that a client is about to release the lock."""
        self._lease_by_held_token.pop(token, None)

    def _check_single_holder(self, now: float) -> None:
        tokens = [
            token
            for token, number in self._lease_by_held_token.items()
            if (lease := self._leases.get(number)) is not None
            and now < lease.renewed_at + TRUSTED_TTL_FRACTION * lease.ttl_s
        ]
        require(len(tokens) < 2, 22, "the holders of the tokens {} all trust their leases", tokens)
