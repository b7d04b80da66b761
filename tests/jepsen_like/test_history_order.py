"""Out-of-order history lines are sorted if the order is unambiguous, and rejected otherwise."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from jepsen_like.checkers.linearizability import check
from jepsen_like.formats import read_file
from jepsen_like.history import HistoryError, read_history


def line(process: int | str, type_: str, f: str, value: int | None, time: int) -> str:
    fields = {"process": process, "type": type_, "f": f, "key": "a", "value": value, "time": time}
    return json.dumps(fields) + "\n"


ONE = [
    line(1, "invoke", "write", 1, 1000),
    line(1, "ok", "write", 1, 2000),
    line(1, "invoke", "read", None, 5000),
    line(1, "ok", "read", 1, 6000),
]
TWO = [line(2, "invoke", "write", 2, 3000), line(2, "ok", "write", 2, 4000)]


def test_concatenated_client_histories_are_sorted_by_time(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text("".join(ONE + TWO), encoding="utf-8")
    file = read_file(path)
    assert [entry.time for entry in file.entries] == [1000, 2000, 3000, 4000, 5000, 6000]
    assert file.lines == [1, 2, 5, 6, 3, 4]
    assert file.unsorted_line == 5
    result = check(file.entries, "kv")
    assert result.verdict == "no"  # a stale read that file order would hide
    assert read_history(path) == file.entries


def test_decreasing_timestamp_is_rejected_if_there_are_several_clients(
    tmp_path: Path,
) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text("".join([*ONE[2:], *ONE[:2], *TWO]), encoding="utf-8")
    with pytest.raises(HistoryError, match=r":3: time goes back from 6000 to 1000 for process 1"):
        read_file(path)


def test_operations_with_equal_timestamps_count_as_concurrent(tmp_path: Path) -> None:
    lines = [
        line(1, "invoke", "write", 1, 10),
        line(1, "ok", "write", 1, 20),
        line(1, "invoke", "write", 2, 20),
        line(1, "ok", "write", 2, 30),
        line(2, "invoke", "read", None, 20),
        line(2, "ok", "read", None, 25),
    ]
    path = tmp_path / "history.jsonl"
    path.write_text("".join(lines), encoding="utf-8")
    file = read_file(path)
    assert file.lines == [1, 5, 2, 3, 6, 4]
    assert check(file.entries, "kv").verdict == "yes"


def test_out_of_order_nemesis_line_does_not_trigger_sorting(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text("".join([*ONE, line("nemesis", "info", "kill", None, 3)]), encoding="utf-8")
    assert read_file(path).lines == [1, 2, 3, 4, 5]


def test_duplicate_json_key_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text(ONE[0].replace('"time"', '"value": 2, "time"'), encoding="utf-8")
    with pytest.raises(HistoryError, match=r":1: duplicate key 'value'"):
        read_file(path)


def test_oversized_line_error_reports_the_limit(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_bytes(b'{"a": "' + b"x" * (17 << 20) + b'"}\n')
    with pytest.raises(HistoryError, match=r":1: the line is longer than 16 MiB"):
        read_file(path)
