"""Parsing and formatting amounts, durations, timestamps and sizes without rounding errors."""

from __future__ import annotations

import math
from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.input.quantities import (
    QUANTITY_MAX,
    TIMESTAMP_MAX,
    QuantityInvalid,
    amount_text,
    duration_text,
    parse_amount,
    parse_duration,
    parse_seconds,
    parse_size,
    parse_timestamp,
    timestamp_text,
)

NOON = 1_795_262_400_000_000
"""2026-11-21T12:00:00Z, in microseconds."""


@pytest.mark.parametrize(
    ("text", "micro"),
    [
        ("0", 0),
        ("1", 1_000_000),
        ("0.25", 250_000),
        ("0.1", 100_000),
        ("2.000001", 2_000_001),
        ("1.0000000", 1_000_000),
        ("9223372036854.775807", QUANTITY_MAX),
    ],
)
def test_decimal_amount_parses_to_exact_micro_units(text: str, micro: int) -> None:
    assert parse_amount(text) == micro


@pytest.mark.parametrize(
    "text",
    [
        *("", "-1", "+1", "1e3", ".5", "1.", "nan", "inf", "0.0000001", "1,5"),
        *("9223372036854.775808", "\u0663", "1" * 41),
    ],
)
def test_invalid_amount_is_rejected_and_quoted_in_the_error(text: str) -> None:
    with pytest.raises(QuantityInvalid) as refusal:
        parse_amount(text)
    assert repr(text) in str(refusal.value)


@given(st.integers(0, QUANTITY_MAX))
def test_formatted_amount_round_trips(micro: int) -> None:
    assert parse_amount(amount_text(micro)) == micro
    assert Decimal(amount_text(micro)) * 1_000_000 == micro


@pytest.mark.parametrize(
    ("text", "micros"),
    [
        ("0", 0),
        ("90", 90_000_000),
        ("0.5", 500_000),
        ("1e3", 1_000_000_000),
        ("90s", 90_000_000),
        ("1m30s", 90_000_000),
        ("1m 30s", 90_000_000),
        ("90 s", 90_000_000),
        ("5min", 300_000_000),
        ("5 minutes 1 second", 301_000_000),
        ("3µs", 3),
        ("1.5h", 5_400_000_000),
        ("250ms", 250_000),
        ("7us", 7),
        ("2d", 172_800_000_000),
    ],
)
def test_duration_with_or_without_units_is_exact_microseconds(text: str, micros: int) -> None:
    assert parse_duration(text) == micros


@pytest.mark.parametrize(
    "text",
    [
        *("", "s", "-5", "-5s", "5x", "0.5us", "0.0000005", "5s!", "1e3s", "999999999999d", "1e40"),
        *("nan", "inf", "1:30", "5 mins ago", "5mm", "\u0665"),
    ],
)
def test_invalid_duration_is_rejected(text: str) -> None:
    with pytest.raises(QuantityInvalid):
        parse_duration(text)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("10", 10.0), ("10s", 10.0), (" 1m30s", 90.0), (".5", 0.5), ("1e-9", 1e-9), ("inf", math.inf)],
)
def test_parse_seconds_accepts_every_notation(text: str, seconds: float) -> None:
    assert parse_seconds(text) == seconds


@pytest.mark.parametrize("text", ["nan", "-nan", "", "soon", "10 parsecs"])
def test_invalid_seconds_are_rejected_with_an_example(text: str) -> None:
    with pytest.raises(QuantityInvalid, match="write it like 90, 90s or 1h30m"):
        parse_seconds(text)


@pytest.mark.parametrize(
    ("micros", "text"),
    [
        (0, "0s"),
        (7, "7us"),
        (999, "999us"),
        (250_999, "250ms"),
        (1_000_000, "1s"),
        (1_599_999, "1.5s"),
        (9_999_999, "9.9s"),
        (42_999_999, "42s"),
        (90_000_000, "1m30s"),
        (3_600_000_000, "1h"),
        (3_605_000_000, "1h"),
        (93_600_000_000, "1d2h"),
        (-90_000_000, "-1m30s"),
    ],
)
def test_formatted_duration_is_short_and_rounded_down(micros: int, text: str) -> None:
    assert duration_text(micros) == text


@pytest.mark.parametrize(
    ("text", "micros"),
    [
        ("+5m", -300_000_000),
        ("+0", -1),
        ("2026-11-21T12:00:00Z", NOON),
        ("2026-11-21T13:00:00+01:00", NOON),
        ("2026-11-21T12:00:00.000001Z", NOON + 1),
        ("1970-01-01T00:00:00Z", 0),
    ],
)
def test_absolute_time_parses_exactly_and_relative_time_parses_as_negative(
    text: str, micros: int
) -> None:
    assert parse_timestamp(text) == micros


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("5m", "write it like"),
        ("soon", "write it like"),
        ("+soon", "duration"),
        ("2026-11-21T12:00:00", "time zone"),
        ("1969-12-31T23:59:59Z", "before 1970"),
        ("+106751992d", "too large"),
    ],
)
def test_invalid_timestamp_is_rejected_with_the_reason(text: str, why: str) -> None:
    with pytest.raises(QuantityInvalid, match=why):
        parse_timestamp(text)


@given(st.integers(0, TIMESTAMP_MAX))
def test_formatted_timestamp_round_trips(micros: int) -> None:
    assert parse_timestamp(timestamp_text(micros)) == micros


def test_timestamp_after_year_9999_is_formatted_without_an_error() -> None:
    assert timestamp_text(TIMESTAMP_MAX) == "9999-12-31T23:59:59.999999Z"
    assert timestamp_text(TIMESTAMP_MAX + 1) == "after the year 9999"
    assert timestamp_text(QUANTITY_MAX) == "after the year 9999"


@pytest.mark.parametrize(
    ("text", "count"),
    [
        *(("0", 0), ("512", 512), ("512B", 512), ("64KiB", 65_536), ("64 KiB", 65_536)),
        *(("1.5MB", 1_500_000), ("0.5KiB", 512), ("2TiB", 2**41)),
    ],
)
def test_size_with_a_unit_is_exact_bytes(text: str, count: int) -> None:
    assert parse_size(text) == count


@pytest.mark.parametrize(
    "text", ["", "KiB", "-1", "64kib", "0.3B", "1.0001KB", "1 2", "9e9", "9" * 20]
)
def test_invalid_size_is_rejected(text: str) -> None:
    with pytest.raises(QuantityInvalid):
        parse_size(text)


def test_amount_with_more_than_28_digits_is_not_rounded() -> None:
    with pytest.raises(QuantityInvalid, match="finer than a millionth"):
        parse_amount("1." + "0" * 30 + "1")
