"""The polling helpers of ``tests/waiting.py``."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest
import trio
from trio.testing import MockClock

from tests import waiting
from tests.waiting import until, wait_until


def run_without_event_loop(main):
    with pytest.raises(StopIteration) as end:
        main().send(None)
    return end.value.value


RUNNERS = {
    "none": run_without_event_loop,
    "asyncio": lambda main: asyncio.run(main()),
    "trio": trio.run,
    "trio, virtual time": lambda main: trio.run(main, clock=MockClock(autojump_threshold=0)),
    "trio, stopped clock": lambda main: trio.run(main, clock=MockClock()),
}
every_event_loop = pytest.mark.parametrize("run", RUNNERS.values(), ids=RUNNERS)


@pytest.fixture
def short_guard(monkeypatch):
    monkeypatch.setattr(waiting, "HANG_GUARD_S", 0.01)


def test_wait_until_pauses_between_attempts_and_returns_the_value(monkeypatch):
    pauses = []
    monkeypatch.setattr(waiting, "sleep", pauses.append)
    assert wait_until(iter([None] * 20 + ["ready"]).__next__) == "ready"
    assert len(pauses) == 20
    assert (min(pauses), max(pauses)) == (waiting.PAUSE_FIRST_S, waiting.PAUSE_MAX_S)


@pytest.mark.parametrize(
    ("what", "message"),
    [("a leader", "a leader"), (lambda: "the log", "the log"), ("", r"test_waiting\.py:\d+")],
    ids=["text", "callable", "none"],
)
def test_wait_until_after_the_hang_guard_says_what_it_awaited(short_guard, what, message):
    with pytest.raises(AssertionError, match=message):
        wait_until(lambda: False, what)


def test_wait_until_rejects_an_async_condition():
    with pytest.raises(TypeError, match=r"use until\(\)"):
        wait_until(partial(trio.sleep, 0))


@every_event_loop
def test_until_returns_the_value_of_a_sync_or_async_condition(run):
    values = iter([0, 1, None, 2])

    async def next_value():
        return next(values)

    assert run(partial(until, values.__next__)) == 1
    assert run(partial(until, next_value)) == 2


@every_event_loop
def test_until_after_the_hang_guard_says_what_it_awaited(short_guard, run):
    with pytest.raises(AssertionError, match="a leader"):
        run(partial(until, lambda: False, "a leader"))


def test_until_in_virtual_time_interrupts_a_condition_that_blocks(short_guard):
    with pytest.raises(AssertionError, match="an answer"):
        RUNNERS["trio, virtual time"](partial(until, trio.sleep_forever, "an answer"))


def test_until_in_virtual_time_may_outlast_the_hang_guard():
    async def main():
        end = trio.current_time() + 2 * waiting.HANG_GUARD_S
        return await until(lambda: trio.current_time() > end)

    assert RUNNERS["trio, virtual time"](main)


@every_event_loop
def test_until_propagates_a_timeout_of_the_condition(run):
    def condition():
        raise TimeoutError("its own")

    with pytest.raises(TimeoutError, match="its own"):
        run(partial(until, condition))
