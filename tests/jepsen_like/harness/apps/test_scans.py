"""Copies of a module share the scans of its state machine only while their code is the same."""

import sys
import time
from types import ModuleType
from unittest import mock

import pytest

from jepsen_like.harness.apps.scans import SharedScans
from statemachines.typed import generation

SOURCE = """
from dataclasses import dataclass
from paxos import typed
from paxos.tasks import task

@task
def notify() -> None: ...

def read_clock():
    return 0

@dataclass
class Log(typed.State):
    last: float = 0

@dataclass(frozen=True)
class Note(typed.Command[Log, None]):
    def apply(self, state, at):
        state.last = read_clock()
        notify.enqueue()
"""


def test_copy_reuses_a_scan_with_its_own_objects_unless_it_is_patched(tmp_path, monkeypatch):
    (path := tmp_path / "copied.py").write_text(SOURCE)

    def make_copy():
        monkeypatch.setitem(sys.modules, "copied", module := ModuleType("copied"))
        exec(compile(SOURCE, path, "exec"), vars(module))
        return module

    with (
        mock.patch.object(generation, "_scan_cached", wraps=generation._scan_cached) as real,
        SharedScans().installed(),
    ):
        first = make_copy()
        first.typed.Machine(first.Log, first.Note)
        real.reset_mock()
        second = make_copy()
        machine = second.typed.Machine(second.Log, second.Note)
        assert machine._active.generation._command_tasks == {"Note": [second.notify]}
        assert not real.called
        patched = make_copy()
        patched.read_clock = time.time
        with pytest.warns(RuntimeWarning, match="read_clock"):
            patched.typed.Machine(patched.Log, patched.Note)
