"""The points of a history that a user can name: slots, times, and the ``restore`` setting."""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple

from paxos.archive.errors import HistoryUnavailable
from paxos.archive.settings import CLUSTER_ID_PATTERN
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import Slot
from paxos.input.quantities import QuantityInvalid, TimeZoneMissing, parse_timestamp

Point = int | datetime | str
"""A slot, a time with a time zone, or the text of either."""

LATEST = "latest"

REVERT_ACL_SUFFIX = ",revert-acl"


class SlotOrTime(NamedTuple):
    """A slot, or else a time in microseconds since 1970."""

    slot: Slot | None
    time: int = 0


def parse_point(point: Point) -> SlotOrTime:
    """Parse a point, or raise ``HistoryUnavailable``."""
    text = point.isoformat() if isinstance(point, datetime) else str(point)
    if text.isascii() and text.isdigit() and len(text) <= 20:
        return SlotOrTime(int(text))
    try:
        if (time := parse_timestamp(text.replace(" UTC", "Z"))) < 0:
            raise QuantityInvalid(f"{text!r} is in the future")
    except QuantityInvalid as error:
        reason = (
            error if isinstance(error, TimeZoneMissing) else f"{text!r} is not a time or a slot"
        )
        raise HistoryUnavailable(f"{reason}, as in 2026-11-21T14:02:59+01:00") from None
    return SlotOrTime(None, time)


class RestoreRequest(NamedTuple):
    """What to restore.

    Attributes:
        cluster: The ID of a cluster in the archive, or "" to follow the lineage.
        until: A slot or a time, or None for the end.
        reverts_acl: Whether later changes of the ACL are undone too.
    """

    cluster: str = ""
    until: str | None = None
    reverts_acl: bool = False

    @property
    def key(self) -> str:
        """The request in one spelling, or "" if it means the newest data whenever it is made."""
        point = LATEST
        if self.until is not None:
            slot, time = parse_point(self.until)
            point = f"time {time}" if slot is None else f"slot {slot}"
        return f"{self.cluster}/{point}" if self.cluster else point.removeprefix(LATEST)


def parse_restore_setting(text: str) -> RestoreRequest:
    """Parse ``latest``, a time or a slot, which may follow a cluster ID and a slash.

    ``REVERT_ACL_SUFFIX`` may follow it.

    Raises:
        ConfigurationInvalid: The text is invalid.
    """
    cluster, _, point = text.removesuffix(REVERT_ACL_SUFFIX).rpartition("/")
    try:
        if not text.isprintable() or (cluster and not CLUSTER_ID_PATTERN.fullmatch(cluster)):
            raise HistoryUnavailable("the archive's location belongs in PAXOS_ARCHIVE")
        if point != LATEST:
            parse_point(point)
    except HistoryUnavailable as error:
        raise ConfigurationInvalid(
            f"restore (PAXOS_RESTORE) has {text!r}: {error}. Give {LATEST}, a time or a slot, or"
            f" name a cluster too: CLUSTER_ID/{LATEST}. Only {REVERT_ACL_SUFFIX!r} may follow"
        ) from error
    return RestoreRequest(
        cluster, None if point == LATEST else point, text.endswith(REVERT_ACL_SUFFIX)
    )
