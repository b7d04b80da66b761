"""The state of an edge's link to its cluster, which the log, status and metrics report."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from paxos.edge.failures import Cause, cause_of
from paxos.logging.setup import NodeLog

_FOLLOWING_EVENTS: Final = {
    Cause.UNREACHABLE: "cluster not reached: this edge goes on by itself",
    Cause.CERTIFICATE: "certificate unusable: this edge cannot connect to the cluster",
    Cause.DENIED: "permission denied: this edge cannot read its scope",
    Cause.DISK: "data directory not writable: this edge cannot update its copy",
}
_UPLOADING_EVENTS: Final = {
    Cause.DENIED: "this site may not write: its writes wait",
    Cause.QUOTA: "upload postponed",
}


class Trouble(NamedTuple):
    """A failure that has not been resolved yet: its cause, and the error message."""

    cause: Cause
    why: str


class Uplink:
    """Tracks whether an edge follows its cluster and can upload. It logs each change once.

    Args:
        log: The edge's logger.

    Attributes:
        is_up: Whether the copy has caught up with the cluster since the last failure.
        following: Why the edge does not follow the cluster. None also before the first attempt.
        uploading: Why the cluster refuses uploads although it is reachable, or None.
    """

    def __init__(self, log: NodeLog) -> None:
        self._log = log
        self.is_up = False
        self.following: Trouble | None = None
        self.uploading: Trouble | None = None

    def fields(self) -> dict[str, Any]:
        """Return the uplink's part of an edge's status."""
        return {
            "connected": self.is_up,
            "trouble": self.following and self.following._asdict(),
            "upload_trouble": self.uploading and self.uploading._asdict(),
        }

    def caught_up(self, revision: int) -> None:
        """Record that the copy has caught up with the cluster."""
        if self.following is not None:
            self._log.info("cluster found again", revision=revision)
        self.is_up, self.following = True, None

    def failed(self, error: BaseException, advice: str = "") -> None:
        """Record that the edge has stopped following the cluster."""
        trouble = Trouble(cause_of(error), f"{error}{advice}")
        if self.following is None or self.following.cause != trouble.cause:
            other = "request rejected: this edge cannot update its copy"
            self._log.warning(_FOLLOWING_EVENTS.get(trouble.cause, other), why=trouble.why)
        self.is_up, self.following = False, trouble

    def uploaded(self) -> None:
        """Record that the cluster has processed an upload."""
        if self.uploading is not None:
            self._log.info("uploads resumed")
        self.uploading = None

    def upload_failed(self, error: BaseException) -> None:
        """Record that the cluster has refused an upload, which stays pending."""
        trouble = Trouble(cause_of(error), str(error))
        if self.uploading is None or self.uploading.cause != trouble.cause:
            other = "uploads rejected: this site's writes wait"
            self._log.warning(_UPLOADING_EVENTS.get(trouble.cause, other), why=trouble.why)
        self.uploading = trouble
