"""Where the user's code ends: at a library, also in a namespace package, and at an exempt line."""

from __future__ import annotations

import importlib
import sys
import time

import pytest

from statemachines.typed.checks.determinism import scan_code

EMPTY = []


def read_clock():
    return time.time(), EMPTY


def test_exempt_line_covers_what_it_calls_but_no_other_line():
    def exempt():
        read_clock()  # paxos: deterministic

    def twice():
        read_clock()  # paxos: deterministic
        read_clock()

    assert scan_code([exempt]).findings == []
    assert [each is EMPTY for each in scan_code([exempt]).constants] == [True]
    assert [each.subject for each in scan_code([twice]).findings] == ["time.time"]


@pytest.mark.parametrize(("folder", "count"), [("site-packages", 0), ("src", 1)])
def test_namespace_package_is_a_library_only_if_it_is_installed(
    tmp_path, monkeypatch, folder, count
):
    (tmp_path / folder / "telemetry").mkdir(parents=True)
    (tmp_path / folder / "telemetry/spans.py").write_text("import time\ndef mark(): time.time()\n")
    monkeypatch.syspath_prepend(tmp_path / folder)
    spans = importlib.import_module("telemetry.spans")

    def apply():
        spans.mark()

    try:
        assert len(scan_code([apply]).findings) == count
        assert len(scan_code([spans.mark]).findings) == 1  # the machine itself may be installed
    finally:
        del sys.modules["telemetry"], sys.modules["telemetry.spans"]
