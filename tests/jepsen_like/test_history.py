"""Reading and writing the three history formats, and the errors for invalid files."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jepsen_like.checkers.linearizability import check
from jepsen_like.edn import UnterminatedValue, parse_edn
from jepsen_like.formats import read_file
from jepsen_like.history import (
    Entry,
    HistoryError,
    entry_line,
    parse_line,
    read_history,
    write_history,
)

INVOKE = '{"process": 1, "type": "invoke", "f": "read", "key": null, "value": null, "time": 5}'
OK = '{"process": 1, "type": "ok", "f": "read", "key": null, "value": [1], "time": 6}'
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=5,
)
ENTRIES = st.builds(
    Entry,
    st.integers(),
    st.sampled_from(["invoke", "ok", "fail", "info"]),
    st.text(),
    st.none() | st.text(),
    JSON,
    st.integers(0),
    st.none() | st.text(),
)


def write_file(tmp_path: Path, text: str, name: str = "history.jsonl") -> Path:
    path = tmp_path / name
    path.write_bytes(text.encode())
    return path


@pytest.mark.slow
@given(ENTRIES)
def test_entry_round_trips(entry: Entry) -> None:
    line = entry_line(entry)
    assert line.count("\n") == 1
    assert parse_line(line) == entry


def test_history_round_trips(tmp_path: Path) -> None:
    entries = [
        Entry("nemesis", "info", "kill", None, {"node": 1}, 1),
        Entry(3, "invoke", "write", "Zürich\u2028/ключ", "π", 2),
        Entry(3, "fail", "write", "Zürich\u2028/ключ", "π", 3, "not leader"),
    ]
    path = tmp_path / "history.jsonl"
    write_history(path, entries)
    assert read_history(path) == entries
    assert '"error"' not in path.read_text(encoding="utf-8").splitlines()[0]


def test_blank_lines_and_missing_final_newline_are_accepted(tmp_path: Path) -> None:
    file = read_file(write_file(tmp_path, f"\n{INVOKE}\r\n\n{OK}"))
    assert [entry.value for entry in file.entries] == [None, [1]]
    assert file.lines == [2, 4]


def test_process_id_can_be_reused_after_ok_or_fail(tmp_path: Path) -> None:
    failed = OK.replace('"ok"', '"fail"')
    path = write_file(tmp_path, f"{INVOKE}\n{OK}\n{INVOKE}\n{failed}\n{INVOKE}")
    assert len(read_history(path)) == 5


@pytest.mark.parametrize(
    "fields",
    [
        "",
        ', "type": "start"',
        ', "type": [1], "f": {"a": 1}, "value": [[]]',
        ', "type": "info", "f": "kill", "key": ["n1"], "time": "noon", "error": 3',
    ],
)
def test_nemesis_line_may_have_arbitrary_fields(tmp_path: Path, fields: str) -> None:
    path = write_file(tmp_path, f'{{"process": "nemesis"{fields}}}\n{INVOKE}\n{OK}')
    nemesis, *entries = read_history(path)
    assert nemesis._replace(f="", value=None) == Entry("nemesis", "info", "", None, None, 0)
    assert [entry.type for entry in entries] == ["invoke", "ok"]
    assert check([nemesis, *entries], "append").operations == 1


def test_single_client_keeps_file_order_when_timestamps_decrease(
    tmp_path: Path,
) -> None:
    path = write_file(tmp_path, INVOKE + "\n" + OK.replace('"time": 6', '"time": 1'))
    assert [entry.time for entry in read_history(path)] == [5, 1]


@pytest.mark.parametrize(
    ("lines", "number", "text"),
    [
        ([INVOKE, "{"], 2, "not JSON"),
        ([INVOKE, "[1]"], 2, "not an object"),
        (["[" * 100_000], 1, "nested too deeply"),
        (["[" * 502 + "]" * 502], 1, "deeper than 500 levels"),
        ([INVOKE.replace('null, "time"', 'NaN, "time"')], 1, "NaN"),
        ([INVOKE.replace(', "time": 5', "")], 1, "'time' is missing"),
        ([INVOKE.replace('"process": 1, ', "")], 1, "'process' is missing"),
        ([INVOKE.replace('"process": 1', '"process": true')], 1, "process is True"),
        ([INVOKE.replace('"process": 1', '"process": "n1"')], 1, "process is 'n1'"),
        ([INVOKE.replace('"invoke"', '"begin"')], 1, "type is 'begin'"),
        ([INVOKE.replace('"invoke"', "[1]")], 1, "type is [1]"),
        ([INVOKE.replace('"key": null', '"key": 7')], 1, "key is 7"),
        ([INVOKE.replace('"time": 5', '"time": 0.5')], 1, "time is 0.5"),
        ([OK], 1, "has no matching invoke"),
        ([INVOKE, INVOKE], 2, "has a pending operation"),
        ([INVOKE, OK, OK], 3, "has no matching invoke"),
        ([INVOKE, OK.replace('"ok"', '"info"'), INVOKE], 3, "after info"),
        ([INVOKE, OK.replace('"read"', '"write"')], 2, "is for"),
    ],
)
@pytest.mark.usefixtures("gc_disabled")
def test_invalid_history_is_rejected_with_the_line_number(
    tmp_path: Path, lines: list[str], number: int, text: str
) -> None:
    path = write_file(tmp_path, "\n".join(lines))
    with pytest.raises(HistoryError) as caught:
        read_history(path)
    assert str(caught.value).startswith(f"{path}:{number}: ")
    assert text in str(caught.value)


def test_invalid_utf8_is_rejected_with_the_line_number(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_bytes(INVOKE.encode() + b"\n\xff\xfe\n")
    with pytest.raises(HistoryError, match=r":2: .*not UTF-8"):
        read_history(path)


LOG = """INFO  jepsen.util - 0\t:invoke\t:read\tnil
INFO  jepsen.core - Worker 1 starting
INFO  jepsen.util - 1\t:invoke\t:cas\t[1 -2]
INFO  jepsen.util - :nemesis\t:info\t:start\tnil
INFO  jepsen.util - 0\t:fail\t:read\t:timed-out
INFO  jepsen.util - 1\t:info\t:cas\t:timed-out
INFO  jepsen.util - 1\t:invoke\t:write\t3"""


def test_jepsen_log_is_parsed_with_errors_and_reused_process_ids(tmp_path: Path) -> None:
    entries = read_file(write_file(tmp_path, LOG, "x.log")).entries
    assert entries == [
        Entry(0, "invoke", "read", None, None, 0),
        Entry(1, "invoke", "cas", None, [1, -2], 0),
        Entry("nemesis", "info", "start", None, None, 0),
        Entry(0, "fail", "read", None, ":timed-out", 0, ":timed-out"),
        Entry(1, "info", "cas", None, ":timed-out", 0, ":timed-out"),
        Entry(1, "invoke", "write", None, 3, 0),
    ]


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("hello", "not a log line"),
        ("INFO jepsen.util - 0\t:invoke\t:read", "f, value; found 3"),
        ("INFO jepsen.util - x\t:invoke\t:read\tnil", "invalid value"),
        ("INFO jepsen.util - 0\t:begin\t:read\tnil", "type is ':begin'"),
        ("INFO jepsen.util - 0\t:invoke\t:cas\t[1 2", "not closed"),
    ],
)
def test_jepsen_log_with_an_invalid_line_is_rejected(tmp_path: Path, line: str, text: str) -> None:
    with pytest.raises(HistoryError, match=":1: ") as caught:
        read_file(write_file(tmp_path, line, "x.log"))
    assert text in str(caught.value)


def test_kv_log_is_parsed_with_keys_and_escaped_strings(tmp_path: Path) -> None:
    text = (
        '{:process 5, :type :invoke, :f :append, :key "1", :value "x \\"5\\" y"}\n'
        '{:process 5, :type :ok, :f :append, :key "1", :value "x \\"5\\" y"}'
    )
    entries = read_file(write_file(tmp_path, text, "x.txt")).entries
    assert entries[0] == Entry(5, "invoke", "append", "1", 'x "5" y', 0)
    assert read_file(write_file(tmp_path, text, "x.edn"), "kv-log").entries == entries


def test_kv_log_without_a_key_is_refused(tmp_path: Path) -> None:
    path = write_file(tmp_path, "{:process 5, :type :invoke, :f :get, :value nil}", "x.txt")
    with pytest.raises(HistoryError, match="field :key is missing"):
        read_file(path)


def test_unknown_extension_error_lists_the_supported_formats(tmp_path: Path) -> None:
    with pytest.raises(HistoryError, match=r"jsonl.*jepsen-log.*kv-log"):
        read_file(write_file(tmp_path, "", "x.csv"))


def test_edn_values_are_converted_to_json_values() -> None:
    text = '[nil true false -3 2.5 "a\\n" :k #{1} (2) {:a [1, 2]}]'
    assert parse_edn(text) == [
        None,
        True,
        False,
        -3,
        2.5,
        "a\n",
        ":k",
        [1],
        [2],
        {":a": [1, 2]},
    ]


@pytest.mark.parametrize("text", ["", "[", "]", "[1}", "1 2", "{:a}", "foo", '"a', "[" * 500])
def test_invalid_edn_raises_value_error(text: str) -> None:
    with pytest.raises(ValueError, match=r"value|closed|deep|closing bracket"):
        parse_edn(text)


@pytest.mark.parametrize("comment", ["; was [1 2]", ";" * 200, '; "', "; }"])
@pytest.mark.parametrize("space", ["", " "])
def test_edn_comment_is_never_read_as_a_value(comment, space):
    assert parse_edn(f"{{:a 1{space}{comment}\n :b 2}}") == {":a": 1, ":b": 2}
    with pytest.raises(UnterminatedValue):
        parse_edn(f"{{:a 1{space}{comment}")
