"""Dialects of INI, YAML, TOML, .env and exports: the intended result, or an error with a line."""

from __future__ import annotations

import json
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.cli.config.import_exports import text_entry
from paxos.cli.config.import_formats import read_entries
from paxos.input.text import InputInvalid
from statemachines.edge_config.client import RequestInvalid
from tests.cli.config.import_helpers import import_error

CONFIG_MAP = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: app}\n"


def values(text, name):
    return {entry.key: entry.value.decode() for entry in read_entries(text, name).entries}


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("25 ; frames a second", "25"),
        ("fast\t# or slow", "fast"),
        ("; unset", ""),
        ('"door"', "door"),
        ("' a ; b ' ;comment", " a ; b "),
        ('"a" "b"', '"a" "b"'),
        ('echo "a ; b" ; comment', 'echo "a ; b"'),
        ("it's late ; it's a comment", "it's late"),
        ("#ff0000", "#ff0000"),
        (";", ";"),
        ("Server=a; Database=b", "Server=a; Database=b"),
        ("http://a/#top", "http://a/#top"),
        ("one\n  http://two\n\n  # comment\n  three>=3\n", "one\nhttp://two\n\nthree>=3"),
        ("\n  run = app:main", "\nrun = app:main"),
    ],
)
def test_only_quotes_and_comments_are_stripped_from_ini_values(written, value):
    assert values(f"[s]\na = {written}\nb: 1\n", "a.ini") == {"s/a": value, "s/b": "1"}


def test_padding_and_quotes_are_stripped_from_ini_names():
    text = '[ cam 3 ] ; [old]\r\n\t"fps" = 25\r\n\tmode=a\r\n[remote "origin"]\r\n  url = x\r\n'
    assert values(text, "a.ini") == {"cam 3/fps": "25", "cam 3/mode": "a", "remote/origin/url": "x"}


@pytest.mark.parametrize(
    ("name", "text", "remark"),
    [
        ("a.ini", "[s]\na = x ; y\n", "inline comment on line 2"),
        ("a.ini", "[s]\na =\n  b = 1\n", "line 3"),
        (".env", "A=1\nB=\"${HOST}\"\nC=$A/x\nD='${A}'\nE=pa$word\n", "not expanded in B, C;"),
        (".env", 'JSON="{\\"a\\"}"\nTEXT="a\\nb"\nUSER="corp\\tom"\n', "escapes in TEXT, USER;"),
        (".env", "A=$(hostname)\nB='$(hostname)'\n", "not expanded in A;"),
        (".env", "A=1 # one\nB='2' # two\n", "inline comment of A;"),
        ("a.csv", 'key,value\na,1 \nb," 2 "\n', "spaces around the value on line 2"),
    ],
)
def test_surprising_interpretation_produces_a_warning(name, text, remark):
    assert remark in read_entries(text, name).warning


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("!!str 1.10", '"1.10"'),
        ("!!str true", '"true"'),
        ("!!str", '""'),
        ("! 12", '"12"'),
        ('!!int "8080"', "8080"),
        ("!!int 0xFF", "255"),
        ("!!float '1.10'", "1.10"),
        ("!!float +.5", "0.5"),
        ("!!float 2", "2.0"),
        ("!!bool 'True'", "true"),
        ("!!null ''", "null"),
        ("!!seq [!!str 1]", '["1"]'),
        ("!!timestamp 2026-01-02", '"2026-01-02"'),
        ("!!binary aGk=", "hi"),
    ],
)
def test_yaml_core_tag_sets_the_type(written, value):
    assert values(f"---\na: {written}\n---\n# end\n", "a.yaml") == {"a": value}


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("1979-05-27T07:32:00Z", "1979-05-27T07:32:00Z"),
        ("1979-05-27 07:32:00.123456789-00:00", "1979-05-27T07:32:00.123456789-00:00"),
        ("1979-05-27t07:32:00.50z", "1979-05-27T07:32:00.50Z"),
        ("[07:32:00.5,1979-05-27] # it's 07:32:00", ["07:32:00.5", "1979-05-27"]),
        ('["""a"\n07:32:00"""", 07:32:00]', ['a"\n07:32:00"', "07:32:00"]),
        (
            "['\\', 07:32:00, '''07:32:00''', \"\\\"07:32:00\"]",
            ["\\", *["07:32:00"] * 2, '"07:32:00'],
        ),
    ],
)
def test_toml_time_preserves_its_precision(written, value):
    found = values(f"[2026-01-02]\n2026-01-02-x = 00:00:00\na = {written}\n", "a.toml")
    assert json.loads(found.pop("2026-01-02/a")) == value
    assert found == {"2026-01-02/2026-01-02-x": '"00:00:00"'}


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        (
            "a.yaml",
            CONFIG_MAP + "data: {port: 8080, v: 1.10, on: true, none: }\n---\n",
            {"port": "8080", "v": "1.10", "on": "true", "none": ""},
        ),
        ("a.json", '{"cams": [\n {"id": 1},\n {"id": 2}]}\n', {"cams": '[{"id":1},{"id":2}]'}),
        ("a.json", '{"header": {"title": "x"}}', {"header/title": '"x"'}),
        ("a.json", '{"header": "x", "kvs": 1}', {"header": '"x"', "kvs": "1"}),
        ("a.json", '{"header": {"cluster_id": 1, "raft_term": 2}, "count": 3}', {}),
        ("a.yaml", "a: &k b\n*k : 1\n", {"a": '"b"', "b": "1"}),
    ],
)
def test_valid_document_is_imported(name, text, expected):
    assert values(text, name) == expected


@pytest.mark.parametrize(
    ("name", "text", "said"),
    [
        ("a.ini", "[s]\nfps = 25\n  name = door\n", "line 3: this indented line could"),
        ("a.ini", "[s]\nfps: 25\n\n  name: door\n", "line 4: this indented line could"),
        ("a.ini", "[s]\nfps = 25\n  [t]\n", "line 3: this indented line could"),
        ("a.ini", "[s]\nname = door #3\n", "line 2: '#3' could be a comment"),
        ("a.ini", "[s]\n[ s ]\n", "line 2: duplicate name [s]"),
        ("a.ini", "[s] a = 1\n", "line 1: neither"),
        ("a.yaml", "a: !secret x", "line 1, column 4: the tag !secret"),
        ("a.yaml", "a: !Join [x]", "the tag !Join"),
        ("a.yaml", "!Ref a: 1", "the tag !Ref"),
        ("a.yaml", "a: !!set {x}", "the tag !!set"),
        ("a.yaml", "a: !!int 1.5", "'1.5' is not a valid !!int"),
        ("a.yaml", "a: !!float .inf", "'.inf' is not a valid !!float"),
        ("a.yaml", "a: *b", "*b"),
        ("a.yaml", "# nothing\n---\n", "the document is empty"),
        ("a.yaml", CONFIG_MAP + "data: {a: {b: 1}}", "a: a ConfigMap value must be"),
        ("a.yaml", "a:\n\tb: 1", "line 2, column 1: not YAML: indent with spaces"),
        ("a.yaml", "```yaml\na: 1\n```", "code fences"),
        ("a.yaml", "a:\xa01\nb: 2", "line 1 has a no-break space"),
        ("a.toml", "a =\xa01", "no-break space"),
        ("a.toml", "a = -nan", "-nan"),
        ("a.json", '{"a": [\n{"id": 1},\n{"id": 2,}]}', "line 3"),
    ],
)
def test_ambiguous_or_unsupported_input_is_refused(name, text, said):
    assert said in import_error(text, name)


def aliases(first, levels, form="[{}]", item="*a{below}"):
    lines = [f"a0: &a0 {first}"]
    for n in range(1, levels):
        items = ", ".join(item.format(i=i, below=n - 1) for i in range(10))
        lines.append(f"a{n}: &a{n} {form.format(items)}")
    return "\n".join(lines)


HUGE = {
    "long text.yaml": (aliases("x" * 4000, 7), "aliases expand"),
    "many keys.yaml": (aliases("x", 7, "{{{}}}", "k{i}: *a{below}"), "aliases expand"),
    "deep.yaml": ("a: " + "[" * 100_000 + "]" * 100_000, "nest"),
    "deep aliases.yaml": (f"a: &a {'[' * 400}{']' * 400}\nb: {'[' * 400}*a{']' * 400}", "nested"),
    "dotted.toml": ("a" + '."a"' * 3000 + " = 1", "nested"),
    "deep.toml": (f"[{'a.' * 400}a]\n{'a.' * 400}a = 1", "nested"),
    "long path.json": (json.dumps({"k" * 50_000: dict.fromkeys(range(2000), 1)}), "long"),
}


@pytest.mark.parametrize("name", HUGE)
def test_expansion_bomb_is_rejected_with_bounded_memory(name):
    text, said = HUGE[name]
    tracemalloc.start()
    try:
        assert said in import_error(text, name)
        assert tracemalloc.get_traced_memory()[1] < 10_000_000
    finally:
        tracemalloc.stop()


EXPORTS = [
    {"header": {"revision": 1}, "kvs": [{"key": "YQ==", "value": "YQ=="}], "count": 1},
    [{"key": "a", "flags": 0, "value": "YQ=="}],
    {"key": "a", "value": "1", "content_type": "text/plain", "revision": 1},
    {
        "apiVersion": "v1",
        "kind": "List",
        "items": [
            {"kind": "ConfigMap", "metadata": {"name": n}, "data": {"a": "1"}, "binaryData": {}}
            for n in "ab"
        ],
    },
]


def mutations_of(value):
    """Yield ``value`` with one part removed or replaced by another type."""
    yield from (None, 5, "x", [5], {"x": 5})
    if isinstance(value, dict):
        for name, inner in value.items():
            yield {other: value[other] for other in value if other != name}
            yield from (value | {name: each} for each in mutations_of(inner))
    elif isinstance(value, list):
        yield from ([each, *value[1:]] for each in mutations_of(value[0]))


@pytest.mark.parametrize("export", EXPORTS)
def test_malformed_export_is_imported_or_rejected_without_a_crash(export):
    for document in mutations_of(export):
        try:
            entries = read_entries(json.dumps(document), "a.json").entries
        except InputInvalid, RequestInvalid:
            continue
        assert all(type(each.key) is type(each.content_type) is str for each in entries)


@given(st.text("\"'\\#\n 07:32", max_size=20) | st.just("07:32:00"))
def test_toml_string_next_to_a_time_is_unchanged(text):
    found = values(f"a = [{json.dumps(text)}, 07:32:00.10]", "a.toml")
    assert json.loads(found["a"]) == [text, "07:32:00.10"]


@pytest.mark.parametrize(
    "source",
    [
        r"'\\server\new'",
        r'"\\server\new"',
        r'"\\server\share"',
        r'"\\nas\tmp"',
        r'"C:\new\temp"',
        r'".\tools"',
        r'"%HOME%\tmp"',
        r'"logs\old\new"',
        r'"app\bin"',
        r'"pa\$word"',
        "'C:\\dir\\'\n# the users'",
        " #ff0000",
        "abc #def",
        "abc\t##def",
        '"abc"#def',
        "`abc`",
    ],
)
def test_env_value_with_two_readings_is_refused_by_name_and_line(source):
    error = import_error(f"A=1\n\nPW={source}\nexport OTHER={source}\n", ".env")
    assert error.startswith("line 3: ") and "PW, OTHER" in error and "quotes" in error
    assert source.strip() not in error


@pytest.mark.parametrize(
    "source", ["1;", "1; export B=2", "1 B=2", r"pa\!ss", r"my\ dir", '-Dname="a b"', "it''s"]
)
def test_exported_env_value_that_a_shell_reads_differently_is_refused(source):
    error = import_error(f"export A=1 # one\n\n  export PW={source}\n", ".env")
    assert error.startswith("line 3: a shell") and " PW " in error and source not in error
    (entry,) = read_entries(f"PW={source}\n", ".env").entries
    assert entry == text_entry("PW", source)


@pytest.mark.parametrize("line", [";B=2", "//B=2", "B+=2", "B:=2", "B?=2"])
def test_env_comment_or_operator_of_another_format_is_not_part_of_a_name(line):
    assert import_error(f"Log:Level=1\n{line}\n", ".env").startswith("line 2: not NAME=VALUE")


@pytest.mark.parametrize(
    ("source", "value"),
    [
        (r"\\server\new", r"\\server\new"),
        (r'"\\\\server\\new"', r"\\server\new"),
        (r'"C:\\new"', r"C:\new"),
        (r"'C:\new'", r"C:\new"),
        (r'"C:\Users"', r"C:\Users"),
        (r"'it\'s'", "it's"),
        ("#ff0000", "#ff0000"),
        ("abc#def", "abc#def"),
        ("'abc #def' #ghi", "abc #def"),
        ("abc # def", "abc"),
        (" # none", ""),
    ],
)
def test_env_value_with_one_reading_is_stored(source, value):
    (entry,) = read_entries(f"A={source}\n", ".env").entries
    assert entry == text_entry("A", value)


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("| key   | value |\n|-------|-------|\n| fps   | 25    |\n", 2),
        ("key|value\n:-:|-:\nfps|25\n", 2),
        ("| a | b |\n| --- | --- |\n| fps | 25 |\n", 2),
        (" key | value\n-----+------\n fps | 25\n", 2),
        ("+-----+-------+\n| key | value |\n+-----+-------+\n| fps | 25    |\n", 3),
        ("key,value\n---,-----\nfps,25\n", 2),
        ("key\tvalue\n===\t=====\nfps\t25\n", 2),
        ("| key | value |\n| fps | 25    |\n", 2),
        ("fps | 25 \nmode | on\n", 1),
    ],
)
def test_table_that_is_drawn_for_reading_is_refused(text, line):
    error = import_error(text, "a.csv")
    assert error.startswith(f"line {line}: ") and "align the columns" in error


@pytest.mark.parametrize("first_line", ["[camera]", '\n[remote "origin"] ; x', "[[cameras]]"])
def test_sections_in_a_file_of_unknown_type_ask_for_the_format(first_line):
    assert "--format ini or --format toml" in import_error(f"{first_line}\nfps = 25\n", "a.conf")


@pytest.mark.parametrize(("name", "start"), [("a.ini", "[a]\n"), (".env", "")])
def test_error_does_not_repeat_a_long_line(name, start):
    assert len(import_error(start + "x" * 200_000, name)) < 200
