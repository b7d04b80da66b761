"""Parsing each history format that Jepsen writes."""

from __future__ import annotations

import gzip
import io
import sys
from pathlib import Path

import pytest

from jepsen_like.checkers.linearizability import check
from jepsen_like.formats import read_file
from jepsen_like.history import NEMESIS, Entry, HistoryError

COLUMNS = r"""0	:invoke	:write	3
:nemesis	:info	:start-partition	{"n1" #{"n2" "n3"}}
0	:ok	:write	3
1	:invoke	:read	nil
1	:ok	:read	4
2	:invoke	:cas	[3 4]
2	:fail	:cas	[3 4]	[:not-found "no such
key"]
"""
MAPS = r"""{:type :invoke, :f :write, :value 3, :time 10, :process 0, :index 0}
{:type :info, :f :start-partition, :value {"n1" #{"n2"}}, :time 11, :process :nemesis}
{:type :ok, :f :write, :value 3, :time 12, :process 0, :index 2}
{:type :invoke, :f :read, :value nil, :time 13, :process 1, :index 3}
{:type :ok, :f :read, :value 4, :time 14, :process 1, :index 4, :at #inst "2024-01-01"}
{:type :invoke, :f :cas, :value [3 4], :time 15, :process 2, :index 5}
{:type :fail, :f :cas, :value [3 4], :time 16, :process 2, :index 6, \
:error [:not-found "no such key"], :exception #error {:at [a.b$c invoke "b.clj" 12]}}
""".replace("\\\n", "")
RECORDS = "[" + MAPS.replace("{:type", "#jepsen.history.Op{:type").replace(", :f", ",\n   :f") + "]"
LOG = (
    '2024-01-01 00:00:00,000{GMT}\tINFO\t[main] jepsen.core: Running test:\n {:name "x"}\n'
    + "".join(
        f"2024-01-01 00:00:00,001{{GMT}}\tINFO\t[jepsen worker 1] jepsen.util: {line}\n"
        for line in COLUMNS.splitlines()
        if "\t" in line
    )
)
SAMPLE_FILES = {
    "history.txt": COLUMNS,
    "padded.txt": COLUMNS.expandtabs(16),
    "history.edn": MAPS,
    "records.edn": RECORDS,
    "jepsen.log": LOG,
    "old.log": "".join(f"INFO  jepsen.util - {line}\n" for line in COLUMNS.splitlines()[:-1]),
}


def write_file(tmp_path: Path, text: str, name: str) -> Path:
    path = tmp_path / name
    path.write_bytes(text.encode())
    return path


@pytest.mark.parametrize("name", SAMPLE_FILES)
def test_each_jepsen_format_is_parsed_and_checked(tmp_path: Path, name: str) -> None:
    file = read_file(write_file(tmp_path, SAMPLE_FILES[name], name))
    told = [entry[:5] for entry in file.entries if entry.process != NEMESIS]
    assert told == [
        (0, "invoke", "write", None, 3),
        (0, "ok", "write", None, 3),
        (1, "invoke", "read", None, None),
        (1, "ok", "read", None, 4),
        (2, "invoke", "cas", None, [3, 4]),
        (2, "fail", "cas", None, [3, 4]),
    ]
    assert [entry.f for entry in file.entries if entry.process == NEMESIS] == ["start-partition"]
    assert ":not-found" in (file.entries[-1].error or "")
    result = check(file.entries, "cas-register")
    assert (result.verdict, result.entry) == ("no", 4)


def test_multiline_operations_keep_their_line_numbers(tmp_path: Path) -> None:
    assert read_file(write_file(tmp_path, RECORDS, "x.edn")).lines == [1, 3, 5, 7, 9, 11, 13]


def test_independent_keys_are_checked_separately(tmp_path: Path) -> None:
    text = """{:process 0, :type :invoke, :f :write, :value ["x" 1], :index 0}
{:process 0, :type :ok, :f :write, :value ["x" 1], :index 1}
{:process 1, :type :invoke, :f :read, :value [7 nil], :index 2}
{:process 1, :type :ok, :f :read, :value [7 nil], :index 3}
{:process 2, :type :invoke, :f :cas, :value ["x" [1 2]], :index 4}
{:process 2, :type :info, :f :cas, :value :timed-out, :index 5}
"""
    entries = read_file(write_file(tmp_path, text, "history.edn")).entries
    assert [entry.key for entry in entries] == ["x", "x", "7", "7", "x", "x"]
    assert entries[4].value == [1, 2]
    assert check(entries, "cas-register").verdict == "yes"


def test_compare_and_set_pair_is_not_parsed_as_key_and_value(tmp_path: Path) -> None:
    text = "0\t:invoke\t:cas\t[1 2]\n0\t:ok\t:cas\t[1 2]\n"
    assert read_file(write_file(tmp_path, text, "x.txt")).entries[0].value == [1, 2]


def test_index_determines_the_order_when_timestamps_decrease(tmp_path: Path) -> None:
    text = MAPS.replace(":time 13", ":time 11")
    file = read_file(write_file(tmp_path, text, "x.edn"))
    assert file.lines == [1, 2, 3, 4, 5, 6, 7]
    assert file.entries[3].time == 12


@pytest.mark.parametrize(
    ("name", "text", "said"),
    [
        ("x.edn", MAPS[:200], r":3: .*truncated"),
        ("x.edn", f"[{MAPS}", r"truncated"),
        ("x.edn", MAPS.replace(":process 1,", ':process "a",'), r":4: process is 'a'"),
        ("x.edn", "{:type :invoke, :f :read, :process 0}\n" * 2, r":2: process 0 invokes"),
        ("x.edn", "[1 2]", r":1: not a map"),
        ("x.txt", "0\t:invoke\t:read\n", r":1: expected columns .*; found 3"),
        ("x.txt", COLUMNS.replace("0\t:ok", "0\t:maybe"), r":3: type is ':maybe'"),
    ],
)
def test_invalid_jepsen_file_is_rejected_with_the_line_number(
    tmp_path: Path, name: str, text: str, said: str
) -> None:
    with pytest.raises(HistoryError, match=said):
        read_file(write_file(tmp_path, text, name))


@pytest.mark.parametrize("name", SAMPLE_FILES)
def test_format_is_detected_for_stdin_and_gzip_input(
    tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plain = read_file(write_file(tmp_path, SAMPLE_FILES[name], name))
    packed = tmp_path / f"{name}.gz"
    packed.write_bytes(gzip.compress(SAMPLE_FILES[name].encode()))
    assert read_file(packed) == plain
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(SAMPLE_FILES[name].encode())))
    assert read_file(Path("-")) == plain


def test_decimal_too_precise_for_a_float_is_not_rounded(tmp_path: Path) -> None:
    text = "0\t:invoke\t:write\t1.00000000000000000001M\n0\t:ok\t:write\t1.0M\n"
    entries = read_file(write_file(tmp_path, text, "x.txt")).entries
    assert entries[0] == Entry(0, "invoke", "write", None, "1.00000000000000000001M", 0)
    assert entries[1].value == 1.0
