"""The choice of the endpoint that a client connects to next, and of the delay before it does.

The client follows a redirect to the leader. Otherwise it tries the endpoints in rotation. The first
attempt is immediate, and later ones back off, so that a cluster without a leader is not flooded.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING

from paxos.core.client.options import ClientOptions

if TYPE_CHECKING:
    from random import Random


class FailoverPolicy:
    """The endpoints of one client, and its recent failures and redirects.

    Args:
        endpoints: The configured endpoints, at least one.
        rng: Generates backoff jitter.
        options: The client's timeouts.

    Attributes:
        consecutive_failures: The failed connections since the last response. The client resets it.
        consecutive_redirects: The redirects since a leader last responded. The client resets it.
    """

    def __init__(self, endpoints: Sequence[str], rng: Random, options: ClientOptions) -> None:
        # A duplicate would break the rotation.
        self._seed_endpoints = tuple(dict.fromkeys(endpoints))
        self._endpoints = self._seed_endpoints  # the configured endpoints plus discovered ones
        self._endpoint_index = 0  # the index in _endpoints of the last one tried
        self._rng = rng
        self._options = options
        self.consecutive_failures = 0
        self.consecutive_redirects = 0
        # The last failed endpoint; redirects to it are ignored for a while.
        self._last_failed_endpoint = ""
        self._last_failure_reason = ""
        self._avoid_failed_until = -math.inf

    def update_endpoints(self, endpoints: Sequence[str]) -> None:
        """Replace the discovered endpoints with the current members' addresses.

        The new order is: configured endpoints that are members, other members, and then configured
        endpoints that are not members. The last group is kept because the client may reach the
        members through a proxy, under other names. Endpoints discovered earlier are dropped, so
        that the list does not grow as members are replaced.
        """
        members = [each for each in dict.fromkeys(endpoints) if each]
        member_seed_endpoints = [each for each in self._seed_endpoints if each in members]
        others = [each for each in members if each not in member_seed_endpoints]
        non_member_endpoints = [each for each in self._seed_endpoints if each not in members]
        self._endpoints = (*member_seed_endpoints, *others, *non_member_endpoints)

    def on_failure(self, endpoint: str, reason: str, now: float) -> tuple[str, float]:
        """Record that a connection to ``endpoint`` failed. Return where and when to connect."""
        failures = self.consecutive_failures
        self.consecutive_failures += 1
        self._last_failed_endpoint, self._last_failure_reason = endpoint, reason
        self._avoid_failed_until = now + self._options.silence_timeout_s
        pause = self.backoff_delay_s((failures - 1) // len(self._endpoints)) if failures else 0.0
        return self.next_endpoint(endpoint), now + pause

    def stop_avoiding_failed_endpoint(self, now: float) -> None:
        """Follow redirects to the endpoint that failed last, from ``now`` on."""
        self._avoid_failed_until = now

    def on_redirect(self, endpoint: str, leader_url: str | None, now: float) -> tuple[str, float]:
        """Record that ``endpoint`` redirected the client. Return where and when to connect."""
        self.consecutive_failures = 0
        if leader_url in (None, endpoint) or (
            leader_url == self._last_failed_endpoint and now < self._avoid_failed_until
        ):
            target, dial_immediately = self.next_endpoint(endpoint), False
        else:
            assert leader_url is not None
            target, dial_immediately = leader_url, self.consecutive_redirects == 0
        self.consecutive_redirects += 1
        return target, now if dial_immediately else now + self.backoff_delay_s(0)

    def describe_redirect(self, leader_url: str | None) -> str:
        """Return why a redirect to ``leader_url`` delays requests, for error messages."""
        if leader_url is None:
            return "no replica led (if this persists, nodes are cut off or their disks are full)"
        if leader_url == self._last_failed_endpoint and self._last_failure_reason:
            return f"the leader could not be used: {self._last_failure_reason}"
        return f"the presumed leader at {leader_url} did not accept it"

    def next_endpoint(self, endpoint: str) -> str:
        """Advance the rotation past ``endpoint``, which need not be in it, and return the next."""
        if endpoint in self._endpoints:
            self._endpoint_index = self._endpoints.index(endpoint)
        self._endpoint_index = (self._endpoint_index + 1) % len(self._endpoints)
        return self._endpoints[self._endpoint_index]

    def backoff_delay_s(self, exponent: int) -> float:
        """Return the initial delay, doubled ``exponent`` times up to its limit, with jitter."""
        options = self._options
        limit = min(options.backoff_min_s * 2.0 ** min(exponent, 32), options.backoff_max_s)
        return limit * (1.0 - self._rng.random() / 2)
