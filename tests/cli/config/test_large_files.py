"""Exports and imports of any size, and the refusal of oversized parts of a file."""

import gzip
import io
import json
import sqlite3

import pytest

from paxos.cli.config import import_csv
from paxos.cli.config.export_spool import open_spool
from paxos.cli.config.import_formats import read_entries, read_large_entries
from paxos.cli.config.reads import _export_text
from paxos.cli.document_file import read_document
from paxos.cli.exits import CommandError
from paxos.input import json_document, text
from paxos.input.json_document import DEPTH_MAX, parse_json_members
from statemachines.edge_config.client import KeyValue, Put
from statemachines.edge_config.format import BYTES, JSON, TEXT
from tests.cli.config.import_helpers import import_error


def read(data, name="a.json"):
    return read_document(
        io.BytesIO(data),
        lambda whole: read_entries(whole, name),
        lambda pieces: read_large_entries(pieces, name, None),
    ).entries


def export(entries, indent=2):
    return "".join(_export_text(entries, indent))


@pytest.fixture
def small_limit(monkeypatch):
    """Files above 300 bytes are large, and come in pieces of 7."""
    monkeypatch.setattr(text, "MEBIBYTE", 7)
    for module in (text, json_document):
        monkeypatch.setattr(module, "TEXT_BYTES_MAX", 300)


VALUES = [(b"12345.10", JSON), (b"123456", JSON), (b'{"a":[1,"}"]}', JSON), (b"\xff" * 40, BYTES)]
ENTRIES = [Put(f"\u00e9/{n:02}", *VALUES[n % 4]) for n in range(40)]


@pytest.mark.parametrize("indent", [None, 2])
@pytest.mark.parametrize(
    "encode", [str.encode, lambda s: s.encode("utf-16"), lambda s: gzip.compress(s.encode())]
)
def test_export_above_the_size_limit_is_imported(small_limit, indent, encode):
    assert read(encode(export(ENTRIES, indent))) == ENTRIES


def test_members_are_the_same_wherever_the_text_is_split():
    document = ' {"a": 123, "b" :\r\n{"c": [1.5e3, "\\"}"]} , "": true}\n'
    for index in range(len(document)):
        pieces = iter([document[:index], *document[index:]])
        assert dict(parse_json_members(pieces)) == json.loads(document)


MEMBERS = ",\n".join(f'"k{n}": {n}' for n in range(100))


@pytest.mark.parametrize(
    ("document", "name", "fact"),
    [
        ("{" + MEMBERS, "a.json", "line 100: not JSON"),
        ("{" + MEMBERS + ",\n}", "a.json", "line 101: not JSON"),
        ("{" + MEMBERS + ',\n"a": NaN}', "a.json", "line 101: this member has NaN"),
        ("{" + MEMBERS + ', "k7": 1}', "a.json", "k7: the document contains this path twice"),
        ("{" + MEMBERS + "}\n{}", "a.json", "split it"),
        ("{" + MEMBERS + "}", "a.yaml", "split it"),
        ('{"a": {' + MEMBERS + "}}", "a.json", "split it"),
        ('{"header": {}, "kvs": [], ' + MEMBERS + "}", "a.json", "split it"),
        ("[" + MEMBERS + "]", "a.json", "split it"),
    ],
    ids=range(9),
)
def test_large_file_that_is_not_one_valid_document_is_refused(small_limit, document, name, fact):
    with pytest.raises(CommandError, match=fact):
        read(document.encode(), name)


@pytest.mark.parametrize(
    "entries",
    [
        [Put(key, b"1", TEXT) for key in ("content_type", "key", "revision")],
        [Put(key, b'"ConfigMap"', JSON) for key in ("apiVersion", "data", "kind")],
        [Put("header", b"{}", JSON), Put("kvs", b"[]", JSON)],
        [Put("deep", b"[" * DEPTH_MAX + b"1" + b"]" * DEPTH_MAX, JSON)],
    ],
    ids=["get --json", "ConfigMap", "etcd", "nesting"],
)
def test_export_that_resembles_other_input_is_imported_unchanged(entries):
    assert read(export(entries).encode()) == entries


def test_spool_returns_its_latest_items_in_key_order():
    def items(value, *keys):
        return [(key, KeyValue(key, value, TEXT, 1, 1, 1, 0)) for key in keys]

    with open_spool() as spool:
        spool.update(items(b"", "dropped"))
        spool.clear()
        spool.update(items(b"1", "\U00010000", "\uffff", "a\0b", "a", "gone"))
        spool.update(items(b"", "a"))
        spool.pop("gone", None)
        assert len(spool) == 4
        assert list(spool) == [
            Put("a", b"", TEXT),
            *(Put(key, b"1", TEXT) for key in ("a\0b", "\uffff", "\U00010000")),
        ]


def test_full_temporary_directory_names_the_variable_to_set():
    with pytest.raises(CommandError, match="disk is full") as refusal, open_spool():
        raise sqlite3.OperationalError("database or disk is full")
    assert "TMPDIR" in str(vars(refusal.value))


@pytest.mark.parametrize("cell", ["x" * 101, '"' + "x\n" * 51 + '"'], ids=["line", "lines"])
def test_oversized_csv_cell_is_refused_with_its_line(monkeypatch, cell):
    monkeypatch.setattr(import_csv, "CELL_CHARS_MAX", 100)
    error = import_error(f"key,value\na,1\nb,{cell}\n", "a.csv")
    assert error.startswith("line 3: a cell or a line has more than 100 characters")


@pytest.mark.parametrize(
    ("name", "template"),
    [("a.ini", "[{0}]\n[{0}]"), ("a.csv", "key,value\n{0},1\n{0},2"), ("a.json", '{{"{0}": x}}')],
)
def test_error_does_not_repeat_a_long_name(name, template):
    with pytest.raises(CommandError, match=r"line \d.*more characters") as refusal:
        read(template.format("n" * 5000).encode(), name)
    assert len(refusal.value.message) < 500


@pytest.mark.parametrize(("opening", "closing"), [("[", "]"), ("{a = ", "}")])
def test_toml_may_be_as_deep_as_json(opening, closing):
    def nested(levels):  # the document is a level, and so is the outer array
        return f"a = [{opening * (levels - 2)}1{closing * (levels - 2)}]"

    assert len(read_entries(nested(DEPTH_MAX), "a.toml").entries) == 1
    assert "deeper than 500" in import_error(nested(DEPTH_MAX + 1), "a.toml")
