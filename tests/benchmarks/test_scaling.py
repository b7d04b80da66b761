"""Ten times the waiters, leases, watches, grants or deleted keys cost at most 15 times as much.

The cost is counted in executed lines and in bytes, so it does not depend on the machine's load.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

import pytest

from benchmarks.growth import main
from benchmarks.support.growth_scaling import (
    GROWTH_MAX,
    WORKLOADS,
    Scaling,
    lock_waiters,
    peak_bytes,
)
from paxos.core.acl import AccessControlList, Grant, change
from paxos.core.state_machine import Stamp
from statemachines.edge_config import client
from statemachines.edge_config.leases import LeaseTable
from statemachines.edge_config.machine import EdgeConfig
from statemachines.edge_config.mvcc import MvccStore

AT = Stamp(1, 0, 0, 0)


def lines(run: Callable[[int], object], size: int) -> int:
    count = 0

    def trace(*_: object) -> Any:
        nonlocal count
        count += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        run(size)
    finally:
        sys.settrace(before)
    return count


@pytest.mark.slow
@pytest.mark.parametrize("cost", [lines, peak_bytes])
@pytest.mark.parametrize("workload", WORKLOADS)
def test_workload_ten_times_as_large_costs_at_most_fifteen_times_as_much(
    workload: str, cost: Any
) -> None:
    run, size = WORKLOADS[workload]
    run(2)
    few = max(50, size // 30)
    assert cost(run, 10 * few) <= GROWTH_MAX * cost(run, few)


@pytest.mark.nightly
def test_five_thousand_lock_waiters_are_served_in_order() -> None:
    lock_waiters(5000)


@pytest.mark.parametrize("exact", [False, True])
def test_watches_that_one_batch_wakes_do_not_each_scan_the_batch(exact: bool) -> None:
    def run(count: int) -> None:
        machine = EdgeConfig()
        keys = [f"site-{number}/fps" for number in range(count)]
        queries = [client.watch_query(key, 0, exact) for key in keys]
        assert not any(map(machine.watch, queries))
        machine.apply_all([client.put_command(key, b"") for key in keys], AT)
        assert all(map(machine.watch, queries))

    assert lines(run, 300) <= GROWTH_MAX * lines(run, 30)


def test_staging_a_change_does_not_copy_earlier_staged_changes() -> None:
    store = MvccStore(10)
    for number in range(2000):
        store.stage(str(number), b"", "", 0)
    store.commit()
    for number in range(5, 2000):
        store.stage(str(number), None, "", 0)
    # A container that grows is copied now and then, so take the cheapest of a few.
    assert min(peak_bytes(lambda n: store.stage(str(n), None, "", 0), n) for n in range(5)) < 2000


def test_adding_a_grant_does_not_copy_existing_grants() -> None:
    acl = AccessControlList()
    acl.name_administrator("admin")

    def grant(*numbers: int) -> None:
        acl.apply("admin", change("grant", [Grant(f"u{n}", "read") for n in numbers]), AT)

    for first in range(0, 2000, 100):
        grant(*range(first, first + 100))
    assert min(peak_bytes(grant, -number) for number in range(1, 5)) < 10_000


def test_revoked_leases_do_not_accumulate_in_the_expiry_heap() -> None:
    leases = LeaseTable()
    leases.grant(10, 0)
    for _ in range(1000):
        leases.end(leases.grant(1000, 0))
        assert leases.due() == 10
    assert len(leases.expiry_heap) < 100


@pytest.mark.parametrize(
    ("cpu_s", "peak", "fails"), [(15, 15, False), (16, 9, True), (9, 16, True)]
)
def test_benchmark_fails_if_cpu_time_or_memory_grows_too_much(
    monkeypatch: pytest.MonkeyPatch, capsys: Any, cpu_s: int, peak: int, fails: bool
) -> None:
    found = [Scaling("leases", (1, 10), (1, cpu_s), (1, peak))]
    monkeypatch.setattr("benchmarks.growth.measure", lambda *_: found)
    if fails:
        with pytest.raises(SystemExit, match="1"):
            main(["--parts", "scaling"])
    else:
        main(["--parts", "scaling"])
    assert ("NOT LINEAR" in capsys.readouterr().out) == fails
