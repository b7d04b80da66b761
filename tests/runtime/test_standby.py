"""The standby thread announces overruns, interrupts queries safely, and runs background jobs."""

from __future__ import annotations

import contextlib
import importlib
import re
import sys
import threading
import time
from dataclasses import dataclass, field
from queue import SimpleQueue
from unittest import mock

import pytest

from paxos import codec, typed
from paxos.core.errors import Interrupted
from paxos.core.messages import Status
from paxos.core.serving import hooks
from paxos.core.serving.executor import Executor
from paxos.core.serving.host import BackgroundJob
from paxos.core.state_machine import CommandFailed, Stamp
from paxos.runtime import standby as standby_module
from paxos.runtime import thread_inspection
from paxos.runtime.background import SWITCH_INTERVAL_S
from paxos.runtime.standby import Standby
from statemachines.typed.requests import Encoding, encode
from tests.waiting import HANG_GUARD_S, wait_until


class Host:
    """A standby whose callbacks the test can wait for, with one machine that runs ``body``."""

    def __init__(self):
        self.announced, self.finished, self.hung = SimpleQueue(), SimpleQueue(), SimpleQueue()
        self.standby = Standby(
            lambda client, _: self.announced.put(client), 0.02, self.finished.put, self.hung.put
        )
        self.executor = Executor({"m": Machine()}, codec.unpack_batch, 10, 10)

    def query(self, body, *, can_interrupt=True):
        self.executor.versions.machines["m"].body = body
        return self.standby.run_query(lambda: self.executor.query("m", b""), 7, can_interrupt)

    def wait_for_announcements(self, count):
        """Wait in compiled code, where no interruption arrives."""
        return [self.announced.get(timeout=HANG_GUARD_S) for _ in range(count)]

    def wait_until_asleep(self):
        """Wait until the standby has stopped polling."""
        wait_until(lambda: not self.standby._wakeup.is_set() and self.standby._is_asleep)

    def start(self, body):
        machine = Machine()
        machine.snapshot = body
        job = BackgroundJob(lambda: list(hooks.read_snapshot(machine)), print)
        self.standby.start(job)
        return job


class Machine:
    def query(self, query):
        return self.body()


@pytest.fixture
def host(monkeypatch):
    monkeypatch.setattr(standby_module, "POLL_INTERVAL_S", 0.002)
    host = Host()
    yield host
    host.standby.close()


def spin():
    while True:
        sorted(range(100), key=str)


def test_overrunning_command_is_announced_and_never_interrupted(host):
    host.standby.begin_apply()
    assert host.wait_for_announcements(2) == [None, None]
    host.standby.end_apply()
    assert [call.kind for call in host.standby.slow_calls] == ["command"]


def test_long_capture_is_announced_but_not_reported_as_a_slow_call(host):
    assert host.standby.run_capture(lambda: host.wait_for_announcements(2)) == [None, None]
    host.standby.close()  # so that a busy machine cannot make the next call overrun
    host.standby.begin_apply()
    host.standby.end_apply()
    assert not host.standby.slow_calls


def test_query_that_only_computes_is_interrupted_and_named(host):
    with pytest.raises(Interrupted):
        host.query(spin)
    assert host.wait_for_announcements(1) == [7]
    assert [call[:2] for call in host.standby.slow_calls] == [("query", "Machine.query")]
    assert host.query(lambda: b"next", can_interrupt=False) == (Status.DONE, b"next")


@pytest.mark.parametrize("replacement", [None, ValueError("replaced")])
def test_result_of_a_query_that_catches_the_interruption_is_discarded(host, replacement):
    def swallow():
        try:
            spin()
        except BaseException:  # noqa: BLE001 - the mistake under test
            if replacement:
                raise replacement from None
        return b"partial"

    with pytest.raises(Interrupted):
        host.query(swallow)


def test_query_that_ignores_the_interruption_is_reported_as_late(host):
    def swallow():
        try:
            spin()
        except Interrupted:
            host.wait_for_announcements(3)
        return b""

    with pytest.raises(Interrupted) as caught:
        host.query(swallow)
    assert caught.value.was_late


def spin_and_catch():
    for _ in range(3):
        with contextlib.suppress(BaseException):
            spin()
    spin()


def test_cleanup_of_the_live_state_is_not_interrupted_again(host):
    cleanup = []

    def clean_up_slowly():
        try:
            spin()
        finally:
            cleanup.append(host.wait_for_announcements(4))

    with pytest.raises(Interrupted):
        host.query(clean_up_slowly)
    assert cleanup


def test_job_that_catches_interruptions_is_interrupted_again(host):
    job = host.start(spin_and_catch)
    host.standby.cancel(job)
    assert host.finished.get(timeout=HANG_GUARD_S) is job


@pytest.mark.parametrize("is_asleep", [False, True])
def test_call_that_holds_the_gil_is_named(host, monkeypatch, is_asleep):
    monkeypatch.setattr(standby_module, "GIL_HELD_S", 0.01)
    monkeypatch.setattr(standby_module, "POLL_INTERVAL_S", 0.02)
    host.wait_until_asleep()
    if not is_asleep:
        is_polling = threading.Event()
        monkeypatch.setattr(host.standby, "_sleep_if_idle", lambda _: is_polling.set())
        host.standby._wakeup.set()
        assert is_polling.wait(HANG_GUARD_S)
    on_overrun = mock.Mock(wraps=host.standby._on_overrun)
    monkeypatch.setattr(host.standby, "_on_overrun", on_overrun)
    pattern = re.compile("(a+)+b")

    def backtrack():
        pattern.match("a" * 23)
        return bytes(host.wait_for_announcements(1))

    host.query(backtrack, can_interrupt=False)
    # An overrun that only the wait had caused would allow an interruption.
    assert on_overrun.call_args_list[0] == mock.call(may_interrupt=False)
    assert [call[:2] for call in host.standby.slow_calls] == [("query", "Machine.query")]


def test_query_without_a_safe_point_is_reported_as_late(host, monkeypatch):
    monkeypatch.setattr(standby_module, "interrupt", lambda _: False)
    with pytest.raises(Interrupted) as caught:
        host.query(lambda: bytes(host.wait_for_announcements(3)))
    assert caught.value.was_late


def test_query_of_a_machine_without_copies_completes(host):
    outcome = host.query(lambda: bytes(host.wait_for_announcements(2)), can_interrupt=False)
    assert outcome == (Status.DONE, b"\x07\x07")


def test_import_is_not_interrupted(host, tmp_path, monkeypatch):
    (tmp_path / "slow_import.py").write_text("import sys\nsys.wait_in_import(3)\nis_whole = True\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "wait_in_import", host.wait_for_announcements, raising=False)
    with pytest.raises(Interrupted):
        host.query(lambda: (importlib.import_module("slow_import"), spin()))
    assert sys.modules.pop("slow_import").is_whole


def test_interrupted_rendering_leaves_no_record_marked_as_in_progress(host):
    items = [Item([]) for _ in range(100)]

    def render():
        while True:
            list(map(repr, items))

    for _ in range(30):
        with pytest.raises(Interrupted):
            host.query(render)
        assert set(map(repr, items)) == {"Item(tags=[])"}


def test_naming_a_call_does_not_change_it(host):
    def query(self, _):
        before = locals()
        later = host.wait_for_announcements(2)
        return bytes([len(later), "later" in before])

    machine = type("Machine", (), {"query": query})()
    host.executor.versions.machines["m"] = machine
    assert host.query(None, can_interrupt=False) == (Status.DONE, b"\x02\x00")


def test_query_that_ends_while_it_is_being_interrupted_leaves_the_standby_usable(host, monkeypatch):
    set_exception, is_inspected = thread_inspection._set_async_exception, []

    def set_exception_late(*arguments):
        is_inspected.append(True)
        time.sleep(0.02)
        return set_exception(*arguments)

    def spin_until_inspected():
        while not is_inspected:
            sorted(range(100), key=str)
        return b""

    monkeypatch.setattr(thread_inspection, "_set_async_exception", set_exception_late)
    for _ in range(2):
        with pytest.raises(Interrupted):
            host.query(spin_until_inspected)
        is_inspected.clear()


def test_hanging_call_is_reported_while_it_runs(host, monkeypatch):
    monkeypatch.setattr(standby_module, "HUNG_POLLS", 3)
    outcome = host.query(
        lambda: host.hung.get(timeout=HANG_GUARD_S).name.encode(), can_interrupt=False
    )
    assert outcome == (Status.DONE, b"Machine.query")


def test_sleeping_standby_wakes_for_the_next_call(host):
    host.wait_until_asleep()
    with pytest.raises(Interrupted):
        host.query(spin)


def test_one_pause_after_the_wakeup_is_no_overrun(host, monkeypatch):
    polls, permits = SimpleQueue(), threading.Semaphore(0)
    host.wait_until_asleep()
    with monkeypatch.context() as patch:
        patch.setattr(standby_module, "sleep", lambda _: (polls.put(None), permits.acquire()))
        host.standby.begin_apply()
        polls.get(timeout=HANG_GUARD_S)
        permits.release()
        polls.get(timeout=HANG_GUARD_S)
        host.standby.end_apply()
    permits.release()
    assert not host.standby.slow_calls


def test_standby_stops_polling_soon_after_a_call(host, monkeypatch):
    polls, interrupt_canceled = [], host.standby._background.interrupt_canceled
    host.standby.begin_apply()
    host.wait_for_announcements(1)
    host.standby.end_apply()
    monkeypatch.setattr(
        host.standby._background,
        "interrupt_canceled",  # called before each poll
        lambda: polls.append(None) or interrupt_canceled(),
    )
    host.wait_until_asleep()
    assert len(polls) <= 2


def test_job_runs_with_a_short_switch_interval_that_is_restored(host):
    before = sys.getswitchinterval()
    job = host.start(lambda: [b"%f" % sys.getswitchinterval()])
    assert host.finished.get(timeout=HANG_GUARD_S) is job
    assert float(job.result[0]) == pytest.approx(SWITCH_INTERVAL_S, rel=0.01)
    assert sys.getswitchinterval() == pytest.approx(before, rel=0.01)


def test_canceled_job_is_interrupted(host):
    job = host.start(spin)
    host.standby.cancel(job)
    assert host.finished.get(timeout=HANG_GUARD_S) is job
    assert isinstance(job.error, Interrupted)
    host.standby.cancel(job)  # too late, and harmless


@pytest.mark.parametrize("wakes_meanwhile", [False, True])
def test_closing_ends_the_jobs_and_the_thread(host, monkeypatch, wakes_meanwhile):
    cancel_all = host.standby._background.cancel_all

    def cancel_after_a_wakeup():
        host.standby._wakeup.set()
        host.wait_until_asleep()  # fails if the standby has ended before the job
        cancel_all()

    before = set(threading.enumerate())
    host.start(spin)
    (thread,) = set(threading.enumerate()) - before
    with monkeypatch.context() as patch:  # the fixture closes the standby once more
        if wakes_meanwhile:
            patch.setattr(host.standby._background, "cancel_all", cancel_after_a_wakeup)
        host.standby.close()
    thread.join(HANG_GUARD_S)
    assert not thread.is_alive()
    assert host.finished.empty()


def test_job_fails_if_no_thread_can_start(host, monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    job = host.start(list)
    assert host.finished.get_nowait() is job
    assert isinstance(job.error, RuntimeError)


# --- an interruption at any line leaves a typed state intact ---


@dataclass
class Item:
    tags: list[str]


@dataclass
class Shelf(typed.State):
    items: dict[int, Item] = field(default_factory=dict)
    ordered: typed.SortedMap[int, Item] = field(default_factory=typed.SortedMap)
    names: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Add(typed.Command[Shelf, None]):
    number: int

    def apply(self, shelf, at):
        shelf.items[self.number], shelf.ordered[self.number] = Item(["a"]), Item(["b"])
        shelf.names.append(str(self.number))


@dataclass(frozen=True)
class Meddle(typed.Query[Shelf, int]):
    """It changes what it reads, which fails it, unless it is interrupted first."""

    def answer(self, shelf):
        for item in [*shelf.items.values(), *shelf.ordered.values()]:
            item.tags.append("changed")
        shelf.names.append("changed")
        return 0


@pytest.mark.slow
@pytest.mark.gate
def test_interruption_at_any_line_leaves_a_typed_state_unchanged():
    def make_machine():
        machine = typed.Machine(Shelf, Add, Meddle, check_determinism=False)
        for number in range(2):
            machine.apply(encode(Add(number), Encoding.EXACT), Stamp(1, number, 0))
        return machine

    def after_next_command(machine):
        machine.apply(encode(Add(9), Encoding.EXACT), Stamp(2, 0, 0))
        with_tags = machine._store.read(lambda shelf: repr((shelf.items, shelf.ordered)))
        return list(machine.snapshot()), with_tags

    def run(machine, lines):
        def trace(frame, event, _):
            nonlocal lines
            lines -= event == "line"
            if lines == 0 and event == "line":
                raise Interrupted
            return trace

        query, previous = encode(Meddle(), Encoding.EXACT), sys.gettrace()
        sys.settrace(trace)
        try:
            machine.query(query)
        except (Interrupted, CommandFailed):
            pass
        finally:
            sys.settrace(previous)
        return lines <= 0

    expected, machine = after_next_command(make_machine()), make_machine()
    lines = 1
    while run(copy := machine._fork(), lines):
        assert after_next_command(copy) == expected, lines
        lines += 1
    assert lines > 100
