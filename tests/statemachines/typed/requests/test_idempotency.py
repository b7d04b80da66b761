"""Which commands an idempotency key takes for retries of each other."""

from dataclasses import make_dataclass
from datetime import datetime
from decimal import Decimal

import pytest

from statemachines.typed.requests.idempotency import make_key_wrapper

NOON = datetime.fromisoformat("2026-01-01T12:00Z")


@pytest.mark.parametrize(
    ("first", "retry"),
    [
        (Decimal(10), Decimal("10.00")),
        (Decimal(0), Decimal("-0.0")),
        (Decimal(10**40), Decimal(10**40 + 1)),
        (Decimal("1e999999999"), Decimal("Infinity")),
        (10.0, 10),
        (10.5, 10),
        (1e300, float("inf")),
        (NOON, datetime.fromisoformat("2026-01-01T13:00+01:00")),
        (NOON, datetime.fromisoformat("2026-01-01T12:00+01:00")),
        (NOON, datetime.fromisoformat("0001-01-01T00:00+01:00")),
        (NOON, NOON.replace(tzinfo=None)),
    ],
)
def test_digests_are_equal_exactly_if_the_fields_are(first, retry):
    pay = make_dataclass("Pay", [("value", type(first))], frozen=True)
    one, other = (make_key_wrapper(pay(each), "key", 60)(b"") for each in (first, retry))
    assert (one == other) == (first == retry)
