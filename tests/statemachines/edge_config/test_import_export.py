"""Importing and exporting configuration documents without loss."""

from __future__ import annotations

import json
from importlib.resources import files

import pytest
from hypothesis import given
from hypothesis import strategies as st

from statemachines.edge_config.client import KeyValue, Put, RequestInvalid, import_commands
from statemachines.edge_config.format import BYTES, JSON, TEXT
from statemachines.edge_config.import_export import export_document, flatten, parse_document


def test_nested_and_flat_documents_flatten_to_the_same_entries() -> None:
    tree = {"site-7": {"cam-3": {"fps": 25, "model": "people-v4"}}, "on": True}
    flat = {"site-7/cam-3/fps": 25, "site-7/cam-3": {"model": "people-v4"}, "on": True}
    expected = [
        Put("on", b"true", JSON),
        Put("site-7/cam-3/fps", b"25", JSON),
        Put("site-7/cam-3/model", b'"people-v4"', JSON),
    ]
    assert flatten(tree) == flatten(flat) == expected


def test_flatten_preserves_literal_objects_text_and_bytes() -> None:
    document = {
        "object": {"$json": {"b": None, "a": {"$json": 1}}},
        "text": {"$text": "grüß"},
        "yaml": {"$text": "a: 1\n", "$content_type": "application/yaml"},
        "bytes": {"$base64": "AP8="},
        "list": [{"a": {}}],
    }
    assert flatten(document) == [
        Put("bytes", b"\x00\xff", BYTES),
        Put("list", b'[{"a":{}}]', JSON),
        Put("object", b'{"a":{"$json":1},"b":null}', JSON),
        Put("text", "grüß".encode(), TEXT),
        Put("yaml", b"a: 1\n", "application/yaml"),
    ]


def test_flatten_preserves_docker_and_azure_settings() -> None:
    daemon = {"edge": {"log-driver": "json-file", "labels": {}, "exec-opts": []}}
    assert flatten(daemon) == [
        Put("edge/exec-opts", b"[]", JSON),
        Put("edge/labels", b"{}", JSON),
        Put("edge/log-driver", b'"json-file"', JSON),
    ]
    azure = {"modulesContent": {"$edgeAgent": {"properties.desired": {"schemaVersion": "1.0"}}}}
    path = "modulesContent/$edgeAgent/properties.desired/schemaVersion"
    assert flatten(azure) == [Put(path, b'"1.0"', JSON)]


@pytest.mark.parametrize(
    ("text", "culprit"),
    [
        ("[1]", "not a JSON object"),
        ("{", "not JSON"),
        ("\xff", "not JSON"),
        ('{"a": {"b": 1}, "a/b": 2}', "a/b: the document contains this path twice"),
        ('{"a": {"b": 1, "b": 2}}', 'column 16: "b" appears twice in one object'),
        ('{"a": {"": 1}}', "bad key 'a/': it ends with a slash; write 'a'"),
        ('{"a//b": 1}', "bad key 'a//b': .* write 'a/b'"),
        ('{"/site-7/": "25"}', "bad key '/site-7/': .* write '/site-7'"),
        ('{"bytes://%4": 1}', "two hex digits"),
        ('{"bytes://%61": 1, "a": 2}', "this path twice"),
        ('{"a": NaN}', 'column 7: not JSON .in "a".: use null'),
        ('{"a": {"$text": 1}}', "a: an object with .json, .text or"),
        ('{"a": {"$text": "x", "$base64": ""}}', "a: an object with .json, .text or"),
        ('{"a": {"$json": 1, "$content_type": "x"}}', "a: an object with .json, .text or"),
        ('{"a": {"$text": "x", "b": 1}}', "a: an object with .json, .text or"),
        ('{"a": {"$text": "\\ud800"}}', "a: .text cannot be written in UTF-8"),
        ('{"a": {"$base64": "?"}}', "a: .base64 is not base64"),
        ('{"a": {"$text": "x", "$content_type": 1}}', "a: .content_type is not text"),
    ],
)
def test_invalid_document_error_identifies_the_offending_part(text: str, culprit: str) -> None:
    with pytest.raises(RequestInvalid, match=culprit):
        parse_document(text)


segments = st.sampled_from(["a", "b", "$json", "$text", "x y", "é"])
paths = st.lists(segments, min_size=1, max_size=3).map("/".join)
contents = st.one_of(
    st.tuples(st.binary(max_size=8), st.sampled_from([BYTES, TEXT, JSON, "x/y"])),
    st.tuples(
        st.sampled_from([b"1", b"{}", b'{"a":1}', b'{"a": 1}', b"[]", b"NaN", b'"\\ud800"', b"01"]),
        st.just(JSON),
    ),
)


@given(entries=st.dictionaries(paths, contents, max_size=6))
def test_export_and_import_round_trip(
    entries: dict[str, tuple[bytes, str]],
) -> None:
    items = [KeyValue(key, *entries[key], 1, 1, 1, 0) for key in sorted(entries)]
    document = json.dumps(export_document(items))
    assert parse_document(document) == [Put(key, *entries[key]) for key in sorted(entries)]


def test_demo_fleet_document_parses_to_the_expected_keys_and_sites() -> None:
    entries = parse_document(files("paxos.cli.demo").joinpath("fleet.json").read_bytes())
    assert 180 <= len(entries) <= 250
    assert len({entry.key.split("/")[0] for entry in entries if "site-" in entry.key}) == 4
    by_key = {entry.key: entry for entry in entries}
    assert by_key["site-1/gate-north/fps"] == Put("site-1/gate-north/fps", b"25", JSON)
    assert sum(count for count, _ in import_commands(entries)) == len(entries)
