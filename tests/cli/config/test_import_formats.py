"""Format detection and parsing for `paxos config import`."""

from __future__ import annotations

import json
import sys

import pytest

from paxos.cli.config import import_yaml
from paxos.cli.config.import_formats import read_entries
from tests.cli.config.import_helpers import import_error


def read(text, name="", asked=None):
    """Return the detected format, and each key's short content type and value."""
    found = read_entries(text, name, asked)
    types = {"application/json": "json", "text/plain": "text", "application/octet-stream": "bytes"}
    entries = {entry.key: (types[entry.content_type], entry.value) for entry in found.entries}
    assert len(entries) == len(found.entries)
    return found.description, entries


OWN = '{"key":"a/b","value":"25","content_type":"text/plain","revision":3,"slot":9}'
OWN_BYTES = (
    '{"key":"x","value_base64":"AAH/","content_type":"application/octet-stream","revision":4}\n'
)
CHANGE = '{"revision":3,"type":"put","key":"a","value":"1","content_type":"text/plain"}'
ETCD = {
    "header": {"revision": 8},
    "kvs": [{"key": "c2l0ZS03L2Zwcw==", "value": "MjU=", "version": 1}, {"key": "YQ=="}],
    "count": 2,
}
CONSUL = [
    {"key": "config/", "flags": 0, "value": ""},
    {"key": "config/fps", "flags": 0, "value": "MjU="},
]
CONFIG_MAP = {
    "apiVersion": "v1",
    "kind": "ConfigMap",
    "metadata": {"name": "app"},
    "data": {"fps": "25"},
    "binaryData": {"logo.png": "iVBORw=="},
}
LIST = {
    "apiVersion": "v1",
    "kind": "List",
    "items": [CONFIG_MAP, {**CONFIG_MAP, "metadata": {"name": "b"}}],
}


@pytest.mark.parametrize(
    ("text", "what", "entries"),
    [
        (OWN, "--json", {"a/b": ("text", b"25")}),
        (
            OWN + "\n" + OWN_BYTES,
            "--json",
            {"a/b": ("text", b"25"), "x": ("bytes", b"\x00\x01\xff")},
        ),
        (json.dumps(ETCD), "etcd", {"site-7/fps": ("text", b"25"), "a": ("text", b"")}),
        (json.dumps(CONSUL, indent="\t"), "Consul", {"config/fps": ("text", b"25")}),
        (
            json.dumps(CONFIG_MAP),
            "ConfigMap",
            {"fps": ("text", b"25"), "logo.png": ("bytes", b"\x89PNG")},
        ),
        (
            json.dumps(LIST),
            "2 ConfigMaps",
            {
                "app/fps": ("text", b"25"),
                "app/logo.png": ("bytes", b"\x89PNG"),
                "b/fps": ("text", b"25"),
                "b/logo.png": ("bytes", b"\x89PNG"),
            },
        ),
        (
            '{"key": "a", "value": "b"}',
            "a JSON document",
            {"key": ("json", b'"a"'), "value": ("json", b'"b"')},
        ),
    ],
)
def test_known_export_formats_are_detected_and_parsed(text, what, entries) -> None:
    told, found = read(text)
    assert what in told
    assert found == entries


def test_common_leading_slash_is_stripped_from_etcd_keys() -> None:
    rows = [{"key": "L2EvYg==", "value": "MQ=="}, {"key": "L2M=", "value": "Mg=="}]
    found = read_entries(json.dumps({"header": {}, "kvs": rows}), "")
    assert [entry.key for entry in found.entries] == ["a/b", "c"]
    assert "removed the leading slash" in found.warning


def test_explicit_document_format_disables_export_detection() -> None:
    assert read(OWN, asked="document")[1]["key"] == ("json", b'"a/b"')


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (CHANGE, "output of `paxos config watch`"),
        ('{"key":"a","size":2,"content_type":"text/plain","revision":1}', "--keys-only"),
        ('{"apiVersion":"v1","kind":"Pod"}', "a Pod of Kubernetes"),
        (json.dumps([{"key": "a", "flags": 0, "value": "!"}]), "a: not base64"),
        ('{"a": 1}\n{"b": 2}', "line 2: a second JSON document"),
        ("", "the document is empty"),
        ("fps: 25", "--format"),
    ],
)
def test_unsupported_input_is_rejected_with_the_reason(text, said) -> None:
    assert said in import_error(text)


def test_yaml_scalars_are_preserved_as_written() -> None:
    text = """
base: &base {version: 1.10, fps: 25}
site-7:
  <<: *base
  fps: 30
  country: no
  time: 22:22
  day: 2026-12-18
  nothing: ~
  quoted: "30"
  tagged: !!str 30
  on: yes
  list: [1, true]
8080: open
"""
    what, entries = read(text, "fleet.yml")
    assert what == "a YAML document"
    assert {key: value.decode() for key, (_, value) in entries.items()} == {
        "base/version": "1.10",
        "base/fps": "25",
        "site-7/version": "1.10",
        "site-7/fps": "30",
        "site-7/country": '"no"',
        "site-7/time": '"22:22"',
        "site-7/day": '"2026-12-18"',
        "site-7/nothing": "null",
        "site-7/quoted": '"30"',
        "site-7/tagged": '"30"',
        "site-7/on": '"yes"',
        "site-7/list": "[1,true]",
        "8080": '"open"',
    }


def test_kubernetes_yaml_is_parsed_as_a_config_map() -> None:
    text = (
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata:\n  app.conf: |\n    x\n    y\n"
    )
    assert read(text, "a.yaml") == ("a ConfigMap of Kubernetes", {"app.conf": ("text", b"x\ny\n")})


def test_exponential_and_recursive_yaml_aliases_are_rejected(monkeypatch) -> None:
    monkeypatch.setattr(import_yaml, "VALUES_MAX", 10_000)
    levels = [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 9)}]" for n in range(1, 12)]
    assert "aliases" in import_error("\n".join(["a0: &a0 [x]", *levels]), "a.yaml")
    assert "refers to a node that contains it" in import_error("a: &a [*a]", "a.yaml")


@pytest.mark.parametrize(
    ("name", "text"),
    [(".env.toml", "a = [1, 2]"), (".env.yaml", "a: [1, 2]"), (".environment.csv", "a,/x?b=c")],
)
def test_known_extension_selects_the_format_of_a_name_that_starts_with_env(name, text) -> None:
    assert read(text, name) == read(text, name.removeprefix("."))


def test_toml_ini_env_and_csv_parse_to_the_expected_keys() -> None:
    assert read("n = 1_000.50\nat = 07:32:00\n[s]\nb = true", "a.toml")[1] == {
        "n": ("json", b"1000.50"),
        "at": ("json", b'"07:32:00"'),
        "s/b": ("json", b"true"),
    }
    ini = "[site-7]\nFps = 25\nname = 100 %\n[DEFAULT]\nx: 1\n"
    assert read(ini, "a.ini")[1] == {
        "site-7/Fps": ("text", b"25"),
        "site-7/name": ("text", b"100 %"),
        "DEFAULT/x": ("text", b"1"),
    }
    env = "# cameras\nexport FPS=25\n\nNAME='a b' # the name\nEMPTY=\n"
    expected = {"FPS": ("text", b"25"), "NAME": ("text", b"a b"), "EMPTY": ("text", b"")}
    for name in (".env", "prod.env", ".env.local"):
        assert read(env, name)[1] == expected
    table = {"a/b": ("text", b"x; y"), "c": ("text", b"1")}
    assert read('a/b,x; y\n\n"c",1\n', "a.csv")[1] == table
    assert read('sep=;\nid;Value ;KEY\n1;"x; y";a/b\n2;1;c\n', "a.csv")[1] == table
    assert read("key\tvalue\na/b\tx; y\nc\t1\n", "a.TSV")[1] == table


@pytest.mark.parametrize(
    ("name", "text", "said"),
    [
        ("a.yaml", "a: 1\nb: 2\na: 3\n", "line 3, column 1: duplicate key a"),
        ("a.yaml", "a: [1\nb: 2\n", "line 2, column 2: not YAML"),
        ("a.toml", "a = 1\na = 2\n", "not TOML"),
        ("a.ini", "[s]\na = 1\na = 2\n", "line 3: duplicate name a"),
        ("a.ini", "a = 1\n", "--format env"),
        (".env", "A=1\n\nB\n", "line 3: not NAME=VALUE: B"),
        (".env", "A=1\nA=2\n", "line 2: duplicate key A"),
        ("a.csv", "key,value\na,1\n\na,2\n", "line 4: duplicate key a"),
        ("a.csv", "key,value\ngain,1,5\n", "line 2: 3 columns instead of 2; put a value"),
        ("a.csv", "a,1\nkey,value\nb,2\n", "Line 2 names the columns"),
        ("a.csv", "a,1\n a ,2\n", "line 2: duplicate key a"),
        ("a.csv", "\n", "the document is empty"),
        ("a.csv", "a,b,c\n1,2,3\n", "3 columns"),
        ("a.csv", "a,b\nc\n", "line 2: 1 columns instead of 2"),
    ],
)
def test_parse_error_reports_line_and_reason(name, text, said) -> None:
    assert said in import_error(text, name)


@pytest.mark.parametrize(
    ("text", "name", "module", "package"),
    [("a: 1\n", "x.yaml", "yaml", "PyYAML"), ("A=1\n", ".env", "dotenv.parser", "python-dotenv")],
)
def test_missing_parser_library_suggests_the_install_command(
    text, name, module, package, monkeypatch
) -> None:
    monkeypatch.delitem(sys.modules, "paxos.cli.config.import_yaml", raising=False)
    monkeypatch.delitem(sys.modules, "paxos.cli.config.import_env", raising=False)
    monkeypatch.setitem(sys.modules, module, None)
    assert import_error(text, name).endswith(f"needs the package {package}: pip install {package}")


@pytest.mark.parametrize(
    "text",
    [
        'Cameras,\n,\nkey,value\ngain,"1,5"\n',
        "# Exported Monday, at noon\nKey;Value\ngain;1,5;\n",
        'key, value\ngain, "1,5"\n',
        "Setting;Value\ngain;1,5\n",
    ],
)
def test_csv_titles_and_padding_are_ignored(text) -> None:
    assert read(text, "a.csv")[1] == {"gain": ("text", b"1,5")}


def test_csv_preserves_a_long_value_and_its_spaces() -> None:
    value = " x" * 100_000
    assert read(f"key,value\na,{value}\n", "a.csv")[1] == {"a": ("text", value.encode())}
