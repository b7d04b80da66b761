"""What becomes of lookups and cursors at the upgrade to feature level 11."""

import pytest

from paxos import CommandFailed, typed
from statemachines.typed.values.encoding import from_bytes
from tests.statemachines.typed.indexes.lookup_examples import (
    DECEMBER,
    JANUARY,
    TODAY,
    Period,
    cursor_of,
    example,
)
from tests.upgrade.old_schemas import at_level


def keys(items):
    return [key for key, _ in items]


CHANGED_ANSWERS = [
    (lambda db: db.by_tag.find_keys(prefix="sale/"), [1, 1, 2, 1], [1, 2]),
    (lambda db: db.by_tag.find_keys(reverse=True), [1, 2, 1, 1], [1, 2]),
    (lambda db: (db.by_tag.page(limit=1).total, len(db.by_tag)), (4, 4), (2, 2)),
    (lambda db: keys(db.by_owner.scan(prefix=("ann",), stop=("ann", TODAY))), [1, 2], [2]),
    (lambda db: keys(db.by_owner.scan(("ann",), ("ann", TODAY))), [1, 2], [2]),
    (lambda db: db.books_by_owner.last("ann")[0], DECEMBER, JANUARY),
    (lambda db: list(db.periods), [JANUARY, DECEMBER], [DECEMBER, JANUARY]),
]


@pytest.mark.parametrize(("lookup", "old", "new"), CHANGED_ANSWERS)
def test_answer_changes_at_the_upgrade_on_running_restored_and_copied_replicas(lookup, old, new):
    replica = example(10)
    snapshot = list(replica.machine.snapshot())
    for level, expected in ((10, old), (11, new)):
        at_level(replica.machine, level)
        assert list(replica.machine.snapshot()) == snapshot
        for _ in range(2):
            assert replica.write(lookup) == replica.read(lookup) == repr(expected)
            query = typed.request_bytes(replica._ask)
            copy = replica.machine.copy_for_queries()()
            assert from_bytes(copy.query(query)) == repr(expected)
            replica.restart()


def test_upgrade_sorts_a_running_index_again_and_commits_then_follow_it():
    replica = example(10)
    assert replica.machine.state.books_by_owner.find_keys("ann", JANUARY) == [JANUARY]
    at_level(replica.machine, 11)
    replica.write(lambda db: db.books.update({Period(2026, 6): db.books.pop(DECEMBER)}))
    expected = [Period(2026, 6), JANUARY]
    assert replica.read(lambda db: db.books_by_owner.find_keys()) == repr(expected)
    assert replica.machine.state.books_by_owner.find_keys() == expected


def test_cursor_from_before_the_upgrade_continues_unless_the_order_has_changed():
    replica = example(10)
    sales = cursor_of(replica, lambda db: db.sales.page(limit=1, prefix="a"))
    tags = cursor_of(replica, lambda db: db.by_tag.page(limit=1))
    books = cursor_of(replica, lambda db: db.books_by_owner.page(limit=1))
    at_level(replica.machine, 11)
    assert replica.write(lambda db: db.sales.page(limit=9, prefix="a", after=sales).items) == "[2]"
    rest = replica.read(lambda db: [r.tags for r in db.by_tag.page(limit=9, after=tags).items])
    assert rest == "[['sale/c']]"
    with pytest.raises(CommandFailed, match="the cursor is invalid"):
        replica.read(lambda db: db.books_by_owner.page(limit=1, after=books))
