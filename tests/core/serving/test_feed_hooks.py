"""The executor's hooks for a change feed, which is not a part of the replicated state."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import pytest

from paxos.core.config import FEATURE_FEED_SNAPSHOTS
from paxos.core.consensus.value import NOOP, Value
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import UNCOMPARED_PREFIX
from tests.core.serving.executor_helpers import ACTIVE_CONFIGURATIONS, Tally

CHUNK = UNCOMPARED_PREFIX + b"feed"


class TallyWithFeed(Tally):
    def __init__(self) -> None:
        super().__init__()
        self.observed: list[tuple[int, bytes, int, int]] = []

    def _find_slot_observer(self) -> Callable[[int, bytes, int, int], None]:
        return lambda *arguments: self.observed.append(arguments)

    def _capture_feed(self) -> Iterable[bytes]:
        return [CHUNK]


def make_executor(machine: Tally) -> Executor:
    return Executor({"a": machine}, lambda *_: [], 10, 100)


def test_observer_sees_every_slot_and_the_position_of_a_restore() -> None:
    executor = make_executor(machine := TallyWithFeed())
    executor.apply(1, Value(5, b""))
    executor.apply(2, NOOP)
    assert machine.observed == [(slot, executor.results_digest, 5, 5) for slot in (1, 2)]
    make_executor(successor := TallyWithFeed()).continue_from(executor)
    assert successor.observed == machine.observed[1:]


@pytest.mark.parametrize("feature", [FEATURE_FEED_SNAPSHOTS - 1, FEATURE_FEED_SNAPSHOTS])
def test_snapshot_has_the_feed_only_from_its_level_on_and_no_digest_covers_it(feature: int) -> None:
    with_feed, without_feed = make_executor(TallyWithFeed()), make_executor(Tally())
    chunks = []
    for executor in with_feed, without_feed:
        executor.apply(1, Value(5, b""), feature)
        chunks += [part.chunk for part in executor.snapshot(ACTIVE_CONFIGURATIONS).parts()]
    assert (CHUNK in chunks) == (feature >= FEATURE_FEED_SNAPSHOTS)
    assert with_feed.snapshot_digests.get(1) == without_feed.snapshot_digests.get(1) is not None
