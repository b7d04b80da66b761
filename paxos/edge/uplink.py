"""The state of an edge's link to its cluster, which the log, status and metrics report."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from paxos.edge.failures import FailureCause, classify_error
from paxos.logging.setup import NodeLog


class _LogEvent(NamedTuple):
    text: str
    code: str


_REPLICATION_EVENTS: Final = {
    FailureCause.UNREACHABLE: _LogEvent(
        "cluster not reached: this edge goes on by itself", code="cluster_unreachable"
    ),
    FailureCause.UNRELATED: _LogEvent(
        "only an unrelated cluster responds: this edge goes on by itself",
        code="cluster_unreachable",
    ),
    FailureCause.OUTDATED: _LogEvent(
        "the cluster needs an upgrade: this edge goes on by itself", code="upstream_outdated"
    ),
    FailureCause.CERTIFICATE: _LogEvent(
        "certificate unusable: this edge cannot connect to the cluster", code="certificate_unusable"
    ),
    FailureCause.DENIED: _LogEvent(
        "permission denied: this edge cannot read its scope", code="permission_denied"
    ),
    FailureCause.DISK: _LogEvent(
        "data directory not writable: this edge cannot update its copy",
        code="data_directory_not_writable",
    ),
}
_UPLOAD_EVENTS: Final = {
    FailureCause.DENIED: _LogEvent(
        "this site may not write: its writes wait", code="upload_denied"
    ),
    FailureCause.QUOTA: _LogEvent("upload postponed", code="upload_postponed"),
}


class UplinkFailure(NamedTuple):
    """A failure that has not been resolved yet: its cause, and the error message."""

    cause: FailureCause
    why: str


class Uplink:
    """Tracks whether an edge follows its cluster and can upload. It logs each change once.

    Args:
        log: The edge's logger.

    Attributes:
        is_up: Whether the copy has caught up with the cluster since the last failure.
        replication_failure: Why the edge does not follow the cluster. None also before the first
            attempt.
        upload_failure: Why the cluster refuses uploads although it is reachable, or None.
    """

    def __init__(self, log: NodeLog) -> None:
        self._log = log
        self.is_up = False
        self.replication_failure: UplinkFailure | None = None
        self.upload_failure: UplinkFailure | None = None

    def fields(self) -> dict[str, Any]:
        """Return the uplink's part of an edge's status."""
        return {
            "connected": self.is_up,
            "trouble": self.replication_failure and self.replication_failure._asdict(),
            "upload_trouble": self.upload_failure and self.upload_failure._asdict(),
        }

    def record_caught_up(self, revision: int) -> None:
        """Record that the copy has caught up with the cluster."""
        if self.replication_failure is not None:
            self._log.info("cluster found again", code="cluster_reconnected", revision=revision)
        self.is_up, self.replication_failure = True, None

    def record_failure(self, error: BaseException, advice: str = "") -> None:
        """Record that the edge has stopped following the cluster."""
        failure = UplinkFailure(classify_error(error), f"{error}{advice}")
        if self.replication_failure is None or self.replication_failure.cause != failure.cause:
            default = _LogEvent(
                "request rejected: this edge cannot update its copy", code="request_rejected"
            )
            event, code = _REPLICATION_EVENTS.get(failure.cause, default)
            self._log.warning(event, code=code, why=failure.why)
        self.is_up, self.replication_failure = False, failure

    def record_upload(self) -> None:
        """Record that the cluster has processed an upload."""
        if self.upload_failure is not None:
            self._log.info("uploads resumed", code="uploads_resumed")
        self.upload_failure = None

    def record_upload_failure(self, error: BaseException) -> None:
        """Record that the cluster has refused an upload, which stays pending."""
        failure = UplinkFailure(classify_error(error), str(error))
        if self.upload_failure is None or self.upload_failure.cause != failure.cause:
            default = _LogEvent(
                "uploads rejected: this site's writes wait", code="uploads_rejected"
            )
            event, code = _UPLOAD_EVENTS.get(failure.cause, default)
            self._log.warning(event, code=code, why=failure.why)
        self.upload_failure = failure
