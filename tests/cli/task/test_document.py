"""The format of ``paxos task submit --batch``."""

from __future__ import annotations

import contextlib
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.cli.task.document import parse_tasks
from statemachines.task_log.format import EDGE, LATENCY, TaskSpec
from statemachines.task_log.requests import RequestInvalid, task_spec

NOW = 1_795_262_400_000_000
"""2026-11-21T12:00:00Z."""

ALL_FIELDS = {
    "id": "cam-3/7",
    "kind": "detect",
    "payload": {"b": 0.1, "a": [None]},
    "priority": -5,
    "not_before": "+1m",
    "deadline": "2026-11-21T12:05:00Z",
    "attempts": 7,
    "backoff": "1.5s",
    "after": ["cam-3/6"],
    "on": "edge",
    "labels": {"site": "7", "gpu": "yes"},
    "demand": 0.1,
    "size": "2.5",
    "data_on": "edge-1",
    "data_size": "1.5MB",
    "policy": "latency",
}


def test_every_task_field_is_parsed() -> None:
    (found,) = parse_tasks(json.dumps([ALL_FIELDS]))
    assert found == TaskSpec(
        id="cam-3/7",
        kind="detect",
        payload=b'{"a":[null],"b":0.1}',
        priority=-5,
        not_before=-60_000_000,
        deadline=NOW + 300_000_000,
        attempts=7,
        backoff=1_500_000,
        depends_on=("cam-3/6",),
        node_kind=EDGE,
        labels=(("gpu", "yes"), ("site", "7")),
        demand=100_000,
        size=2_500_000,
        data_node="edge-1",
        data_bytes=1_500_000,
        policy=LATENCY,
    )


def test_task_with_only_id_and_kind_gets_defaults() -> None:
    (found,) = parse_tasks('{"id": "a", "kind": "k"}')
    assert found == task_spec("a", "k")


def test_json_lines_and_json_array_parse_identically() -> None:
    tasks = [{"id": f"t-{number}", "kind": "k", "payload": "\u2028"} for number in range(3)]
    lines = "\n\n".join(json.dumps(task, ensure_ascii=False) for task in tasks) + "\n"
    assert parse_tasks(lines.encode()) == parse_tasks(json.dumps(tasks))


@pytest.mark.parametrize(
    ("member", "payload"),
    [
        ({"payload": "25 °C"}, "25 °C".encode()),
        ({"payload": ""}, b""),
        ({"payload": 1.50}, b"1.5"),
        ({"payload": None}, b"null"),
        ({"payload_base64": "/wA="}, b"\xff\x00"),
        ({}, b""),
    ],
)
def test_every_payload_format_is_converted_to_bytes(member: dict[str, Any], payload: bytes) -> None:
    (found,) = parse_tasks(json.dumps({"id": "a", "kind": "k"} | member))
    assert found.payload == payload


def test_high_precision_amount_is_parsed_without_float_rounding() -> None:
    # As floats both would be 123456789.123456.
    text = '{"id": "a", "kind": "k", "size": 123456789.123456, "demand": 0.3}'
    (found,) = parse_tasks(text)
    assert (found.size, found.demand) == (123_456_789_123_456, 300_000)
    with pytest.raises(RequestInvalid, match="finer than a millionth"):
        parse_tasks('{"id": "a", "kind": "k", "size": 123456789.12345600001}')


def test_numbers_are_accepted_as_floats_strings_and_exponents() -> None:
    text = '{"id": "a", "kind": "k", "priority": 5.0, "attempts": "7", "size": 2.50E+00}'
    (found,) = parse_tasks(text)
    assert (found.priority, found.attempts, found.size) == (5, 7, 2_500_000)
    (found,) = parse_tasks('{"id": "a", "kind": "k", "size": 1e3, "priority": -5}')
    assert (found.size, found.priority) == (1_000_000_000, -5)


def test_duration_without_a_unit_means_seconds() -> None:
    for backoff in ("5", "5.0", '"5"', '"5s"'):
        (found,) = parse_tasks(f'{{"id": "a", "kind": "k", "backoff": {backoff}}}')
        assert found.backoff == 5_000_000


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "there is no task"),
        ("[]", "there is no task"),
        ("[", "line 1, column 2: not JSON: unexpected end of input"),
        ("nonsense", "line 1, column 1: not JSON: the input starts with 'nonsense'"),
        (b"\xff", "line 1: the byte 0xff is not UTF-8"),
        ("[" * 100_000, "nested deeper than 500 levels"),
        ("[1]", "line 1: task 1: not an object"),
        ('{"id": "a", "kind": "k"}\n{"id": "b"}', 'task 2: "kind" is missing'),
        ('{"kind": "k"}', 'task 1: "id" is missing'),
        ('[\n{"id": "a",\n"kind": "k"},\n{"id": "b"}]', 'line 4: task 2: "kind" is missing'),
        ('{"id": 7, "kind": "k"}', '"id" is not text'),
        ('{"id": "a", "kind": "k", "prio": 1}', 'unknown member "prio": expected one of id, kind'),
        ('{"id": "a", "kind": "k", "payload": "x", "payload_base64": ""}', "not both"),
        ('{"id": "a", "kind": "k", "payload_base64": "%"}', "not base64"),
        ('{"id": "a", "kind": "k", "payload": "\\ud800"}', "UTF-8"),
        ('{"id": "a", "kind": "k", "payload": NaN}', 'not JSON (in "payload"): use null'),
        ('{"id": "a", "kind": "k", "priority": 1.5}', "whole number"),
        ('{"id": "a", "kind": "k", "attempts": true}', "whole number"),
        ('{"id": "a", "kind": "k", "size": -1}', "not an amount"),
        ('{"id": "a", "kind": "k", "size": null}', "neither a number nor text"),
        ('{"id": "a", "kind": "k", "size": true}', "neither a number nor text"),
        ('{"id": "a", "kind": "k", "backoff": "soon"}', "not a duration"),
        ('{"id": "a", "kind": "k", "deadline": "soon"}', "not a time"),
        ('{"id": "a", "kind": "k", "after": "b"}', "list of strings"),
        ('{"id": "a", "kind": "k", "on": "moon"}', "one of any, cloud, edge"),
        ('{"id": "a", "kind": "k", "labels": {"gpu": true}}', "with string values"),
        ('{"id": "a b", "kind": "k"}', "task 1: the task id may hold only"),
        ('{"id": "a", "kind": "k", "attempts": 101}', "not from 1 to 100"),
        ('{"id": "a", "kind": "k", "size": 1e-7}', "finer than a millionth"),
        ('{"id": "a", "kind": "k", "size": 1e-1000000}', "not an amount"),
        ('{"id": "a", "kind": "k", "policy": "best"}', "one of balanced, cost, latency, energy"),
    ],
)
def test_invalid_tasks_are_rejected_with_location_and_reason(text: str | bytes, why: str) -> None:
    with pytest.raises(RequestInvalid) as refused:
        parse_tasks(text)
    assert why in str(refused.value)


_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=8,
)


@pytest.mark.slow
@given(st.dictionaries(st.sampled_from([*ALL_FIELDS, "payload_base64", "other"]), _JSON))
def test_arbitrary_json_object_is_parsed_or_rejected_without_a_crash(entry: dict[str, Any]) -> None:
    with contextlib.suppress(RequestInvalid):
        (found,) = parse_tasks(json.dumps([entry]))
        assert found.id == entry["id"]
