"""The creation of a machine, which a cluster test repeats thousands of times."""

import time
from collections import defaultdict
from dataclasses import dataclass, field

import pytest

from paxos import typed
from statemachines.typed.checks import determinism


def test_second_machine_scans_its_default_factories_but_no_record(monkeypatch):
    @dataclass
    class Line:
        count: int

    @dataclass
    class Shop(typed.State):
        lines: typed.SortedMap[int, Line] = field(default_factory=typed.SortedMap)
        totals: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))

    typed.Machine(Shop)
    scanned, run = [], determinism._FunctionScan.run
    monkeypatch.setattr(
        determinism._FunctionScan, "run", lambda scan: scanned.append(scan._function) or run(scan)
    )
    typed.Machine(Shop)
    assert [each.__name__ for each in scanned] == ["<lambda>"]


def test_default_factory_is_scanned_again_after_a_name_in_it_was_redefined():
    clock = int

    @dataclass
    class Shop(typed.State):
        opened: int = field(default_factory=lambda: int(clock()) * 0)

    assert not typed.Machine(Shop).nondeterminism
    clock = time.time
    with pytest.warns(RuntimeWarning, match="clock"):
        assert typed.Machine(Shop).nondeterminism


def test_scan_of_a_default_factory_follows_the_methods_of_records():
    @dataclass
    class Shift:
        start: int = 0

        def begin(self):
            return Shift(int(time.time()) * 0)

    @dataclass
    class Shop(typed.State):
        shift: Shift = field(default_factory=lambda: Shift().begin())

    with pytest.warns(RuntimeWarning, match=r"time\.time"):
        typed.Machine(Shop)
