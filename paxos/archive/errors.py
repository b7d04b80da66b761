"""The errors of archives and histories."""

from paxos.codec.newer_format import NewerFormat
from paxos.core.errors import PaxosError


class HistoryUnavailable(PaxosError):
    """A time or slot cannot be reached. The message gives the cause, and what can be restored."""


class HistoryCorrupt(HistoryUnavailable):
    """A file that is needed is corrupt, truncated or missing."""


class FileDeleted(HistoryCorrupt):
    """A file that was listed is gone. It may have been merged, or have expired."""


class HistoryTooNew(HistoryCorrupt, NewerFormat):
    """A file that is needed is in a format of a later release."""


class HistoryDiffers(HistoryUnavailable):
    """The code cannot run the history, or does not reproduce its results."""


class ArchiveUnreachable(HistoryUnavailable):
    """A request to the archive's bucket or directory failed."""
