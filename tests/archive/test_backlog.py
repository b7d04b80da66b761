"""The queue of applied slots that the archive may lack."""

from __future__ import annotations

from paxos.archive.backlog import Backlog


def test_lag_counts_from_the_oldest_missed_write_whichever_was_reported_first():
    backlog = Backlog()
    backlog.mark_missed(90.0)
    backlog.mark_missed(0.0)  # an older entry has overflowed
    assert backlog.lag(100.0) == 100.0
