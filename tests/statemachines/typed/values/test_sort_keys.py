"""The byte strings by which an index sorts its entries."""

import math
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from ipaddress import ip_address
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from statemachines.typed.values.sort_keys import sort_key, successor

TEXTS = st.text(st.sampled_from("\0\1a\xff\ud800\uffff\U00010000"), max_size=3)
OFFSETS = st.integers(-1439, 1439).map(lambda minutes: timezone(timedelta(minutes=minutes)))
COMPARABLE = {
    "integers and floats": st.integers() | st.floats(allow_nan=False) | st.booleans(),
    "integers and decimals": st.integers() | st.decimals(allow_nan=False),
    "texts": TEXTS,
    "bytes": st.lists(st.sampled_from(b"\0\1\xfe\xff"), max_size=3).map(bytes),
    "UUIDs": st.uuids(),
    "dates": st.dates(),
    "naive datetimes": st.datetimes(),
    "aware datetimes": st.datetimes(timezones=OFFSETS),
    "naive times": st.times(),
    "aware times": st.times(timezones=OFFSETS),
    "durations": st.timedeltas(),
    "tuples": st.lists(TEXTS, max_size=3).map(tuple),
    "addresses": st.ip_addresses(v=4),
}


def compare(left, right):
    return (left > right) - (left < right)


@pytest.mark.parametrize("kind", COMPARABLE)
@given(data=st.data())
def test_keys_sort_as_python_sorts_the_values_and_none_begins_another(kind, data):
    left, right = data.draw(COMPARABLE[kind]), data.draw(COMPARABLE[kind])
    assert compare(sort_key(left), sort_key(right)) == compare(left, right)
    assert left == right or not sort_key(left).startswith(sort_key(right))


class Priority(IntEnum):
    LOW = 1
    HIGH = 2


class Color(Enum):
    RED = 1
    BLUE = 2


def test_order_of_values_that_python_cannot_compare_never_changes():
    first_half_past_two = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    values = [
        *(None, -math.inf, -(10**5000), -1, Decimal("-1e-999999"), 0, 0.1, Priority.LOW, 1.5),
        *(Priority.HIGH, 10**19, Decimal("1e999999"), math.inf, math.nan, "", b"", UUID(int=0)),
        *(date.max, timedelta.min, (), (None,), Color.BLUE, Color.RED),
        *(ip_address("9.0.0.0"), ip_address("10.0.0.0"), ip_address("::")),
        *(datetime.max, datetime.min.replace(tzinfo=UTC)),
        *(first_half_past_two, first_half_past_two.replace(fold=1), time.max, time(tzinfo=UTC)),
    ]
    keys = list(map(sort_key, values))
    assert keys == sorted(set(keys))


def test_equal_numbers_have_one_key():
    assert len({sort_key(each) for each in (1, 1.0, True, Decimal("1.00"), Priority.LOW)}) == 1
    assert len({sort_key(each) for each in (0, -0.0, Decimal("-0e5"))}) == 1
    assert sort_key(0.1) == sort_key(Decimal("0.1"))


@given(start=st.binary(max_size=3), other=st.binary(max_size=4))
@example(start=b"a\xff", other=b"a\xff\xff")
@example(start=b"\xff", other=b"\xff\xff")
def test_successor_ends_the_strings_with_a_start(start, other):
    end = successor(start)
    assert other.startswith(start) == (start <= other and (end is None or other < end))
