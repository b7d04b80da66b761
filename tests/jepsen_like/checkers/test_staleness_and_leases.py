"""The staleness, outbox, lease and election checkers, on similar valid and invalid histories."""

from __future__ import annotations

import pytest

from jepsen_like.checkers.leases import check_elections, check_leases
from jepsen_like.checkers.staleness import UPLOADS_ENTRY_NAME, check_outboxes, check_staleness
from jepsen_like.history import NEMESIS, Entry


def history(*operations):
    """Each operation is its second, name, argument and result, and takes a tenth of a second."""
    entries = []
    for process, (at, f, argument, result) in enumerate(operations):
        kind, result = (result, argument) if result in ("fail", "info") else ("ok", result)
        entries.append(Entry(process, "invoke", f, None, argument, int(at * 1e9)))
        entries.append(Entry(process, kind, f, None, result, int((at + 0.1) * 1e9)))
    return sorted(entries, key=lambda entry: entry.time)


def verdict_text(judgement):
    return f"{judgement.verdict}: {judgement.reason}"


def read(at, revision, value, age=9.0, max_age=9.0, edge=None):
    told = {"revision": revision, "value": value, "age": age}
    return at, "read", {"edge": edge, "max_age": max_age}, told


@pytest.mark.parametrize(
    ("more", "wanted"),
    [
        ([], "unknown"),
        ([read(3, 1, 10, age=0.95)], "yes"),
        ([read(3, 1, 10, age=0.85)], "no: a read with age 0.850 s misses revision 2"),
        ([read(3, 1, 10, max_age=0.85)], "no: a read with age 0.850 s misses revision 2"),
        ([read(2.05, 1, 10, max_age=0.0)], "yes"),
        ([read(3, 2, 10)], "no: revision 2 never had the value 10"),
        ([read(3, 3, 20)], "no: revision 3 never had the value 20"),
        ([(2, "write", 30, "info"), read(3, 3, 30)], "yes"),
        ([(2, "write", 30, "fail"), read(3, 3, 30)], "no: revision 3 never had"),
        ([read(3, 2, 20, edge=0), read(4, 1, 10, edge=1)], "yes"),
        ([read(3, 2, 20, edge=0), read(4, 1, 10, edge=0)], "no: edge 0 went back"),
    ],
)
def test_read_is_checked_against_its_reported_staleness(more, wanted):
    writes = [(1, "write", 10, {"revision": 1}), (2, "write", 20, {"revision": 2})]
    assert verdict_text(check_staleness(history(*writes, *more))).startswith(wanted)


@pytest.mark.parametrize(
    ("applied", "kept", "wanted"),
    [
        ([1], [], "yes"),
        ([2], [1], "yes"),
        ([2], [], "no: write 1 ended as ok, and arrived 0 times"),
        ([1], [1], "no: write 1 ended as ok, and arrived 2 times"),
        ([1, 2, 2], [], "no: write 2 ended as info, and arrived 2 times"),
        ([1, 3], [], "no: write 3 ended as fail"),
    ],
)
def test_acknowledged_edge_write_must_arrive_exactly_once(applied, kept, wanted):
    ends = {1: {"number": 1}, 2: "info", 3: "fail"}
    offers = history(*((n, "offer", {"number": n}, end) for n, end in ends.items()))
    assert check_outboxes(offers).verdict == "unknown"
    note = Entry(
        NEMESIS, "info", UPLOADS_ENTRY_NAME, None, {"applied": applied, "kept": kept}, 10**10
    )
    assert verdict_text(check_outboxes([*offers, note])).startswith(wanted)


LEASE, OVER, RENEWED = {"lease": 7}, {"over": True}, {"revision": 1}


@pytest.mark.parametrize(
    ("more", "wanted"),
    [
        ([], "unknown"),
        ([(9, "renew", LEASE, OVER)], "yes"),
        ([(8, "take", LEASE, OVER)], "no: lease 7 expired 0.900 s early"),
        ([(7, "end", LEASE, "info"), (8, "renew", LEASE, OVER)], "yes"),
        ([(7, "renew", LEASE, OVER), (8, "end", LEASE, "info")], "no: lease 7 expired"),
        ([(5, "renew", LEASE, RENEWED), (12, "renew", LEASE, OVER)], "no: lease 7 expired"),
        ([(11, "renew", LEASE, OVER), (12, "renew", LEASE, RENEWED)], "no: lease 7 was renewed"),
    ],
)
def test_lease_must_not_expire_early_or_be_renewed_after_expiry(more, wanted):
    granted = (0, "grant", {"seconds": 10}, LEASE)
    assert verdict_text(check_leases(history(granted, *more))).startswith(wanted)


@pytest.mark.parametrize(
    ("at", "seen", "wanted"),
    [
        (3, None, "unknown"),
        (3, {"who": "b", "token": 2}, "yes"),
        (2.05, {"who": "a", "token": 1}, "yes"),
        (3, {"who": "a", "token": 1}, "no: a leads in term 1, after term 2"),
        (3, {"who": "a", "token": 2}, "no: both b and a lead in term 2"),
    ],
)
def test_observer_must_see_the_single_leader_of_the_latest_term(at, seen, wanted):
    terms = [
        (term, "take", {"who": who}, {"revision": term, "done": True})
        for term, who in enumerate("ab", 1)
    ]
    assert verdict_text(check_elections(history(*terms, (at, "leader", None, seen)))).startswith(
        wanted
    )
