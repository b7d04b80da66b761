"""The standby thread announces overruns, asks queries to stop, and runs background jobs."""

from __future__ import annotations

import re
import sys
import threading
from queue import SimpleQueue
from unittest import mock

import pytest

from paxos import codec
from paxos.core.errors import Interrupted
from paxos.core.messages import Status
from paxos.core.serving import hooks
from paxos.core.serving.executor import Executor
from paxos.core.serving.host import LATE_POLLS, BackgroundJob
from paxos.runtime.user_code import standby as standby_module
from paxos.runtime.user_code.background import SWITCH_INTERVAL_S
from paxos.runtime.user_code.standby import Standby
from statemachines.common.stopping import STOP_REQUEST, StopPoints
from tests.waiting import HANG_GUARD_S, wait_until


class Host:
    """A standby whose callbacks the test can wait for, with one machine that runs ``body``."""

    def __init__(self):
        self.announced, self.finished = SimpleQueue(), SimpleQueue()
        self.standby = Standby(
            lambda client, _: self.announced.put(client),
            0.02,
            self.finished.put,
            print,
        )
        self.executor = Executor({"m": Machine()}, codec.unpack_batch, 10, 10)

    def query(self, body, *, can_interrupt=True):
        self.executor.versions.machines["m"].body = body
        return self.standby.run_query(lambda: self.executor.query("m", b""), 7, can_interrupt)

    def wait_for_announcements(self, count):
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
    """Scan without end."""
    stop_points = StopPoints(STOP_REQUEST.get(), lambda: True)
    while True:
        stop_points.check()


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


def test_query_that_scans_is_interrupted_and_named(host):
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

    with pytest.raises(Interrupted):
        host.query(swallow)
    assert host.standby.query_polls > LATE_POLLS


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


def test_query_without_a_stop_point_keeps_its_result_and_is_reported_as_late(host):
    def compute():
        while host.announced.qsize() < 3:
            sorted(range(100), key=str)
        return b"whole"

    assert host.query(compute) == (Status.DONE, b"whole")
    assert host.standby.query_polls > LATE_POLLS
    assert STOP_REQUEST.get() is None


def test_query_of_a_machine_without_copies_completes(host):
    outcome = host.query(lambda: bytes(host.wait_for_announcements(2)), can_interrupt=False)
    assert outcome == (Status.DONE, b"\x07\x07")


def test_naming_a_call_does_not_change_it(host):
    def query(self, _):
        before = locals()
        later = host.wait_for_announcements(2)
        return bytes([len(later), "later" in before])

    machine = type("Machine", (), {"query": query})()
    host.executor.versions.machines["m"] = machine
    assert host.query(None, can_interrupt=False) == (Status.DONE, b"\x02\x00")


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
    polls, was_gil_held = [], host.standby._was_gil_held
    host.standby.begin_apply()
    host.wait_for_announcements(1)
    host.standby.end_apply()
    monkeypatch.setattr(
        host.standby,
        "_was_gil_held",  # called in each poll
        lambda: polls.append(None) or was_gil_held(),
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


def test_closing_ends_the_jobs(host):
    before = set(threading.enumerate())
    host.start(spin)
    (thread,) = set(threading.enumerate()) - before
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
