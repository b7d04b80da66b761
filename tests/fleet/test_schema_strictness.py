"""JSON Schemas: exact numbers, bounded patterns, and errors when a schema is set."""

from __future__ import annotations

import json
import sys

import pytest
from trio.testing import trio_test

from paxos.fleet.json_schema import SchemaInvalid, SchemasUnavailable, Validator
from paxos.fleet.schemas import Schemas
from statemachines.edge_config.format import JSON, TEXT
from tests.fleet.fake_store import FakeConnection, FakeStore

DRAFT_4, DRAFT_7 = (f"http://json-schema.org/draft-0{n}/schema#" for n in (4, 7))
SLOW, TYPO = "^(a|aa|a)+$", "a" * 60 + "_"


def violations_of(schema, text, content_type=JSON):
    return [str(each) for each in Validator(schema).validate(text.encode(), content_type)]


@pytest.mark.parametrize("content_type", [JSON, TEXT])
@pytest.mark.parametrize(
    "text", ["NaN", "-Infinity", "1e999999999", "\ufeff5", '{"a": "x", "a": 1}', "[NaN]"]
)
def test_text_that_is_not_strict_json_is_refused(text, content_type):
    assert violations_of({"type": ["number", "object", "array"]}, text, content_type)


@pytest.mark.parametrize(
    ("schema", "valid", "invalid"),
    [
        ({"multipleOf": 0.01}, "19.99", "19.999"),
        ({"multipleOf": 0.1}, "0.3", "0.30000000000000001"),
        ({"maximum": 0.1}, "0.10", "0.10000000000000000001"),
        ({"type": "integer"}, "1.0", "1.00000000000000000001"),
        ({"enum": [0.5, 2]}, "2.0", "0.51"),
        ({"$schema": DRAFT_4, "type": "integer"}, "1", "1.0"),
        (
            {"$schema": DRAFT_7.replace("http", "https"), "dependencies": {"a": ["b"]}},
            "{}",
            '{"a":1}',
        ),
        ({"patternProperties": {"^x": {"type": "null"}}}, '{"x":null,"y":1}', '{"x":1}'),
        ({"patternProperties": {"^x": True}, "additionalProperties": False}, '{"x":1}', '{"y":1}'),
        ({"patternProperties": {"^x": True}, "unevaluatedProperties": False}, '{"x":1}', '{"y":1}'),
    ],
)
def test_schema_accepts_valid_values_and_rejects_invalid_ones(schema, valid, invalid):
    assert not violations_of(schema, valid)
    assert violations_of(schema, invalid)


def test_violation_shows_numbers_as_they_were_written():
    assert violations_of({"multipleOf": 0.25}, "1.10") == ["1.10 is not a multiple of 0.25"]


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        ({"pattern": SLOW}, TYPO),
        ({"not": {"pattern": SLOW}}, TYPO),
        ({"$schema": DRAFT_7, "items": {"$ref": "#"}, "pattern": SLOW}, [TYPO]),
        ({"patternProperties": {SLOW: True}}, {TYPO: 1}),
        ({"patternProperties": {SLOW: True}, "additionalProperties": False}, {TYPO: 1}),
    ],
)
def test_catastrophic_backtracking_times_out_and_rejects_the_value(schema, value, monkeypatch):
    monkeypatch.setattr("paxos.fleet.schema_patterns.MATCH_TIMEOUT_S", 0.02)
    (fault,) = violations_of(schema, json.dumps(value))
    assert "simplify the pattern" in fault


def test_patterns_never_run_without_their_time_limit(monkeypatch):
    monkeypatch.setitem(sys.modules, "regex", None)
    with pytest.raises(SchemasUnavailable, match="pip install"):
        violations_of({"pattern": "^a"}, '"a"')


@pytest.mark.parametrize("depth", range(490, 498))
@pytest.mark.usefixtures("gc_disabled")
def test_deep_value_under_a_recursive_schema_gives_a_violation(depth):
    schema = {"items": {"$ref": "#"}, "type": "array"}

    def called_from(frames):  # the stack overflows in another place each time
        return (
            called_from(frames - 1)
            if frames
            else violations_of(schema, "[" * 490 + "1" + "]" * 490)
        )

    assert called_from(depth - 490)


def nested(depth):
    return json.loads('{"not":' * depth + "{}" + "}" * depth)


@pytest.mark.parametrize(
    ("schema", "said"),
    [
        ({"$schema": "https://example.com/mine"}, "unknown $schema 'https://example.com/mine'"),
        ({"items": {"$id": "a", "$schema": "urn:mine"}}, "unknown $schema"),
        ({"$schema": 7}, "$schema"),
        ({"$ref": "common.json#/fps"}, "refers to 'common.json#/fps'"),
        ({"properties": {"a": {"$ref": "#/$defs/b"}}}, "refers to '#/$defs/b'"),
        ({"items": {"$dynamicRef": "#b"}}, "refers to '#b'"),
        ({"$ref": "#/x", "x": {"items": {"$ref": "#/y"}}}, "refers to '#/y'"),
        ({"$ref": "#/x", "x": {"type": "whole"}}, "invalid JSON Schema"),
        ({"$ref": "#/required", "required": ["a"]}, "invalid JSON Schema"),
        ({"$ref": "#/allOf/x", "allOf": [{}]}, "refers to '#/allOf/x'"),
        ({"items": {"allOf": [{"$ref": "#/items"}]}}, "loop"),
        ({"$schema": DRAFT_4, "patternProperties": {"(": {}}}, "'('"),
        (nested(400), "nested too deeply"),
    ],
)
@pytest.mark.usefixtures("gc_disabled")
@trio_test
async def test_unusable_schema_is_refused_when_it_is_set(schema, said):
    schemas = Schemas(FakeConnection(FakeStore()))
    for attempt in (schemas.dry_run, schemas.set):
        with pytest.raises(SchemaInvalid) as caught:
            await attempt("a", schema)
        assert said in str(caught.value)
    assert await schemas.list() == ()


@pytest.mark.parametrize(
    "schema",
    [
        True,
        {"items": {"$ref": "#"}},
        {"$ref": DRAFT_7},
        {"const": {"$ref": "nowhere"}, "properties": {"$ref": {}, "$schema": {}}},
        {"$id": "urn:a", "$ref": "#b", "$defs": {"b": {"$anchor": "b"}}},
        {"$ref": "b", "$defs": {"b": {"$id": "b", "$ref": "#/$defs/c", "$defs": {"c": {}}}}},
        {"$schema": DRAFT_7, "dependencies": {"a": {}, "b": ["c"]}},
    ],
)
@trio_test
async def test_valid_schema_is_accepted(schema):
    schemas = Schemas(FakeConnection(FakeStore()))
    await schemas.set("a", schema)
    assert await schemas.get("a") == schema


def test_schema_stored_by_an_older_release_still_validates():
    schema = {"$schema": "urn:mine", "type": "integer", "$defs": {"a": {"$ref": "gone"}}}
    assert not violations_of(schema, "1")
    assert violations_of(schema, "1.5")
