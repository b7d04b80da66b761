"""The shift of a history whose clock does not start with the run, such as a machine's uptime."""

from __future__ import annotations

from dataclasses import replace

from jepsen_like.report.escape import format_number
from jepsen_like.report.facts import Band, Phase, ReportData
from jepsen_like.report.operations import NS_PER_SECOND

LEAD_SHARE_MAX = 0.1
"""The longest time before the first entry that is shown, as a share of the history's duration."""


def start_at_zero(data: ReportData) -> ReportData:
    """Return ``data`` with its times counted from its first event, if that is far from zero.

    Steps and messages have the run's own clock, and their texts may quote it, so it is kept then.
    """
    if not data.history or data.story or data.arrows:
        return data
    times = [entry.time for entry in data.history]
    intervals: list[Band | Phase] = [*data.bands, *data.phases]
    origin = min([*times, *(each.start_s * NS_PER_SECOND for each in intervals)])
    if min(times) == max(times) or 0 <= origin <= LEAD_SHARE_MAX * (max(times) - origin):
        return data
    origin_s = origin / NS_PER_SECOND

    def shift[T: (Band, Phase)](each: T) -> T:
        return replace(each, start_s=each.start_s - origin_s, stop_s=each.stop_s - origin_s)

    return replace(
        data,
        history=[entry._replace(time=entry.time - int(origin)) for entry in data.history],
        bands=[shift(each) for each in data.bands],
        phases=[shift(each) for each in data.phases],
        counts={**data.counts, "clock at 0 s": f"{format_number(origin_s)} s"},
    )
