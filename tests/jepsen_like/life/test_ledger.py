"""The ledger reports each kind of wrong state, and allows only what a restore may take back."""

import pytest

from jepsen_like.life.ledger import OFFICE, Ledger, Row, stale_tokens

WEB, FIRST, SECOND = ROWS = [Row(n, n, 100, f"uuid-{n}", 1, 1, 1) for n in (1, 2, 3)]


@pytest.fixture
def ledger():
    ledger = Ledger()
    for till in OFFICE, "ship", "ship":
        ledger.add(till, 100).is_acknowledged = True
    ledger.accept(ROWS)
    assert violations(ledger, ROWS) == ""
    return ledger


def violations(ledger, rows):
    return "; ".join(name for name, _ in ledger.violations(rows, version=1))


def required(ledger):
    return [sale.number for sale in ledger.missing([])]


@pytest.mark.parametrize(
    ("rows", "text"),
    [
        ([FIRST, FIRST], "applied twice"),
        ([SECOND, FIRST], "out of order"),
        ([FIRST._replace(number=9)], "should be absent"),
        ([FIRST._replace(cents=1)], "wrong amount"),
        ([FIRST._replace(mails=2)], "task took effect twice"),
        ([FIRST._replace(timers=2)], "timer fired twice"),
        ([FIRST._replace(version=2)], "migration"),
        ([FIRST._replace(uuid="other")], "random ID"),
        ([FIRST._replace(invoice=9)], "result changed"),
    ],
)
def test_wrong_state_is_a_violation(ledger, rows, text):
    assert text in violations(ledger, rows)


def test_rejected_sale_must_be_absent(ledger):
    ledger.add("ship", -1).is_acknowledged = True
    assert ledger.missing(ROWS) == []
    assert "absent" in violations(ledger, [FIRST._replace(number=4, cents=-1)])


def test_sale_with_an_unknown_outcome_is_required_once_it_was_seen(ledger):
    sale = ledger.add(OFFICE, 100)
    assert ledger.missing(ROWS) == []
    ledger.accept([WEB._replace(number=sale.number)])
    assert ledger.missing(ROWS) == [sale]


def test_restore_takes_back_only_what_no_edge_can_resend(ledger):
    ledger.rewind(kept=())
    assert required(ledger) == [2, 3]
    assert "absent" in violations(ledger, [WEB])
    ledger.drop_queue("ship")
    ledger.rewind(kept={1, 2})
    assert required(ledger) == [1, 2]


def test_disaster_may_lose_only_what_neither_archive_nor_edge_has(ledger):
    ledger.allow_loss(archived={1})
    assert required(ledger) == [1, 2, 3]
    ledger.allow_loss(archived=())
    assert required(ledger) == [2, 3]
    assert violations(ledger, ROWS) == ""


def test_accepted_renumbering_covers_one_site_and_one_restore(ledger):
    ledger.allow_renumbering("ship")
    assert violations(ledger, [FIRST._replace(invoice=8)]) == ""
    assert "result changed" in violations(ledger, [WEB._replace(invoice=8)])
    ledger.accept([FIRST._replace(invoice=8)])
    assert "result changed" in violations(ledger, [FIRST._replace(invoice=9)])


def test_task_may_run_again_only_under_the_same_id(ledger):
    assert ledger.changed_task_ids([(2, "a"), (3, "b"), (2, "a"), (3, "c")]) == [3]


def test_fencing_tokens_must_rise_unless_their_requests_overlap():
    assert stale_tokens([(6, 0.0, 2.0), (5, 1.0, 3.0), (7, 4.0, 5.0)]) == []
    assert stale_tokens([(6, 0.0, 1.0), (5, 2.0, 3.0), (6, 4.0, 5.0)]) == [5, 6]
