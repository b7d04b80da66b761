"""Connection results by replica URL, which explain why a request got no response.

There is one rule for permanent errors. A connection is *denied* if authentication fails, or if the
replica belongs to another cluster or needs an upgrade. No retry can succeed until an operator acts.
Every other connection error is transient, and is retried until the request's deadline.
"""

from __future__ import annotations

import math
from collections.abc import Collection

from paxos.core.client.protocol import WATCH_TIMEOUT_TEXT
from paxos.error_texts import OtherCluster, parse_connection_error, parse_refusal
from paxos.errors import (
    ClusterReplaced,
    ConnectionDenied,
    NoQuorum,
    NoReplicaReachable,
    RequestRefused,
)
from paxos.net.urls import format_url_errors
from paxos.support.url_secrets import hide_url_secrets

DENIAL_GRACE_S = 5.0
"""How long denials must last before they count as permanent.

A replica that has just started denies valid tokens until it has applied its log, and new
certificates do not reach every host at the same moment.
"""

REPLACED_MESSAGE = "the cluster was restored or replaced"
"""Begins the reason of the requests that end when a client follows a successor."""


def is_permanent_error(reason: str) -> bool:
    """Return whether a connection error is permanent."""
    return isinstance(parse_connection_error(reason), ConnectionDenied)


class ReachabilityTracker:
    """What a client has learned about the replicas since one of them last served a request.

    Attributes:
        has_errors: Whether anything is recorded. This is cheap enough to test for every response.
    """

    def __init__(self) -> None:
        self.has_errors = False
        self._errors: dict[str, str] = {}  # the last connection error, by URL
        # The URLs that respond, but redirect or refuse, and whether each said it knows no leader.
        self._rejecting_urls: dict[str, bool] = {}
        self._denied_since = math.inf

    def record_connected(self, url: str) -> None:
        """Record a completed handshake."""
        self._errors.pop(url, None)
        self._denied_since = math.inf

    def record_disconnect(self, url: str, reason: str, now: float) -> None:
        """Record a connection that failed or ended."""
        self.has_errors = True
        self._errors[url] = reason
        self._rejecting_urls.pop(url, None)
        if is_permanent_error(reason):
            self._denied_since = min(self._denied_since, now)

    def record_rejection(self, url: str, *, knows_no_leader: bool = False) -> None:
        """Record a redirect or a refused read."""
        self.has_errors = True
        self._rejecting_urls[url] = knows_no_leader or self._rejecting_urls.get(url, False)

    def record_success(self) -> None:
        """Record any other response. The earlier problems may have ended too."""
        self.has_errors, self._errors, self._rejecting_urls = False, {}, {}

    def denial_reason(
        self, configured_urls: Collection[str], known_urls: Collection[str], now: float
    ) -> str:
        """Return why retrying is pointless, or "" if a replica may still accept the client.

        Args:
            configured_urls: The configured URLs. At least half as many URLs must deny the client,
                so that one outdated address does not turn an outage into a permanent error.
            known_urls: These and the URLs learned from the cluster. All of them must have failed.
            now: The current time.
        """
        errors = self._errors
        in_grace_period = now < self._denied_since + DENIAL_GRACE_S
        if in_grace_period or not all(url in errors for url in known_urls):
            return ""
        if 2 * sum(map(is_permanent_error, errors.values())) < len(configured_urls):
            return ""
        return f"{_DENIED_MESSAGE} ({format_url_errors(errors)})"

    def quorum_error(self, members: int) -> str:
        """Say which replicas respond and which do not, if a majority is missing, or return ""."""
        # Other threads call this too.
        errors, rejecting_urls = (dict(self._errors), list(self._rejecting_urls))
        if not rejecting_urls or 2 * len(errors) < max(members, 1):
            return ""
        return hide_url_secrets(
            f"no quorum (responding: {', '.join(rejecting_urls)}; not responding:"
            f" {format_url_errors(errors)})"
        )

    def describe_problems(self) -> str:
        """Say which replicas knew no leader and which did not respond, or return ""."""
        errors, rejecting_urls = (dict(self._errors), dict(self._rejecting_urls))
        problems = [f"{url} knew no leader" for url, said_so in rejecting_urls.items() if said_so]
        if errors:
            problems.append(f"not responding: {format_url_errors(errors)}")
        return hide_url_secrets("; ".join(problems))

    def rejection_error(self, reason: str, members: int, *, is_connected: bool) -> RequestRefused:
        """Return the exception for a request that was refused for ``reason``."""
        reason = hide_url_secrets(reason)  # it may name the presumed leader
        refusal = parse_refusal(reason)
        if isinstance(refusal, ClusterReplaced):
            return refusal
        if isinstance(refusal, ConnectionDenied):
            cause = parse_connection_error(reason)
            return cause if isinstance(cause, OtherCluster) else refusal
        if quorum_error := self.quorum_error(members):
            return NoQuorum(f"{quorum_error}; {reason.removesuffix(': no replica answered')}")
        if is_connected:
            if reason == WATCH_TIMEOUT_TEXT and any(dict(self._rejecting_urls).values()):
                reason += f": {self.describe_problems()}"
            return RequestRefused(reason)
        errors = format_url_errors(dict(self._errors))
        text = f"{reason} ({errors})" if errors else reason
        return RequestRefused(text) if self._rejecting_urls else NoReplicaReachable(text)


_DENIED_MESSAGE = "the connection was denied"
