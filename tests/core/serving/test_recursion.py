"""A command gets the same stack frames under any recursion limit, and the host's limit stays."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from paxos.core.errors import ConfigurationInvalid
from paxos.core.serving import recursion
from tests.core.serving.hook_helpers import Replica


def frames_left() -> int:
    try:
        return frames_left() + 1
    except RecursionError:
        return 0


@pytest.fixture
def _restored_limit() -> Iterator[None]:
    before = sys.getrecursionlimit()
    yield
    sys.setrecursionlimit(before)


@pytest.mark.uncounted  # overflowing the stack disables the tracer
@pytest.mark.usefixtures("_restored_limit")
@pytest.mark.parametrize("limit", [300, 1000, 10_000])
@pytest.mark.usefixtures("gc_disabled")
def test_command_stack_budget_is_independent_of_the_host_recursion_limit(limit: int) -> None:
    def apply(*_: object) -> bytes:
        assert sys.getrecursionlimit() == limit
        assert host.submit(frames_left).result() > limit - 20
        return b"%d" % frames_left()

    def node() -> None:
        before = frames_left()
        ((_, frames),) = Replica(apply=apply).submit(b"")
        assert int(frames) == 896  # as in every release
        assert frames_left() == before

    with ThreadPoolExecutor(2) as host:
        host.submit(int).result()  # this thread is older than the limit
        sys.setrecursionlimit(limit)
        host.submit(node).result()


def test_recursion_counter_is_located_at_any_stack_depth() -> None:
    def offset(depth: int) -> int:
        return offset(depth - 1) if depth else recursion.locate_recursion_counter.__wrapped__()[1]

    assert offset(0) == offset(50) == recursion.locate_recursion_counter()[1]


def test_interpreter_without_a_recursion_counter_is_rejected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(recursion, "_THREAD_STATE_INTS_TO_SCAN", 2)
    with pytest.raises(ConfigurationInvalid, match="recursion counter"):
        recursion.locate_recursion_counter.__wrapped__()


def test_client_without_a_recursion_counter_keeps_its_limit(monkeypatch):
    def fail():
        raise ConfigurationInvalid("no recursion counter")

    monkeypatch.setattr(recursion, "locate_recursion_counter", fail)
    assert recursion.add_frames(100).value == 0


def test_added_frames_can_be_taken_back():
    counter = recursion.add_frames(0)
    before = counter.value
    recursion.add_frames(100)
    added = counter.value - before
    counter.value -= 100
    assert added == 100
