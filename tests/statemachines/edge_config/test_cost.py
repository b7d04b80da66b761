"""The cost of a store command, counted in function calls, does not grow with the state."""

from __future__ import annotations

import pytest

from benchmarks.support.call_counter import CallCounter
from paxos.core.state_machine import Stamp
from statemachines.config_copy.requests import changes_since_query, decode_changes
from statemachines.edge_config import client
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.machine import EdgeConfig

AT = Stamp(1, 0, 0)

KEEP = 100
# Waiting watches are brought up to date once in KEEP + 1 writes: count whole rounds of it.
WRITES = 5 * (KEEP + 1)


def filled(keys: int) -> EdgeConfig:
    machine = EdgeConfig(EdgeConfigLimits(keep_revisions=KEEP))
    for number in range(keys):
        machine.apply(client.put_command(f"site-{number:06}/fps", b"25"), AT)
    return machine


def calls_of_puts(machine: EdgeConfig) -> int:
    commands = [client.put_command(f"site-{n:06}/fps", b"30") for n in range(WRITES)]
    with CallCounter() as counter:
        for command in commands:
            machine.apply(command, AT)
    return counter.calls


@pytest.mark.slow
def test_put_with_retention_costs_the_same_at_any_number_of_keys() -> None:
    few, many = calls_of_puts(filled(1000)), calls_of_puts(filled(30_000))
    assert few == many
    assert few < WRITES * 30


@pytest.mark.slow
def test_delete_and_compaction_cost_is_independent_of_the_key_count() -> None:
    def calls(machine: EdgeConfig) -> int:
        commands = [client.delete_command(f"site-{n:06}/fps") for n in range(WRITES)]
        with CallCounter() as counter:
            for command in commands:
                machine.apply(command, AT)
        return counter.calls

    assert calls(filled(1000)) == calls(filled(30_000))


@pytest.mark.slow
def test_starting_a_snapshot_costs_the_same_at_any_key_count() -> None:
    def calls(machine: EdgeConfig) -> int:
        with CallCounter() as counter:
            machine.snapshot()
        return counter.calls

    few, many = calls(filled(1000)), calls(filled(30_000))
    assert few == many
    assert few < 30


@pytest.mark.slow
def test_put_during_a_snapshot_has_bounded_overhead() -> None:
    machine = filled(30_000)
    calls_of_puts(machine)  # from here on, history holds overwrites, which cost more to discard
    calm = calls_of_puts(machine)
    reading = [machine.snapshot() for _ in range(2)]
    assert all(map(next, reading))
    assert calls_of_puts(machine) < calm + WRITES * 20
    reading.clear()
    assert calls_of_puts(machine) == calm


def test_idle_watch_cost_is_independent_of_the_log_length() -> None:
    machine = EdgeConfig()
    queries = [client.watch_query(f"quiet-{number}/", 0) for number in range(1000)]
    for query in queries:
        assert machine.watch(query) is None
    for number in range(4000):
        machine.apply(client.put_command("busy", b"%d" % number), AT)
    assert machine.watch(queries[0]) is None
    with CallCounter() as counter:
        for query in queries:
            assert machine.watch(query) is None
    assert counter.calls < 1000 * 15


def test_watch_does_not_scan_the_log_before_its_first_match() -> None:
    machine = EdgeConfig()
    query = client.watch_query("quiet/", 0)
    assert machine.watch(query) is None
    for number in range(4000):
        machine.apply(client.put_command("busy", b"%d" % number), AT)
    machine.apply(client.put_command("quiet/1", b""), AT)
    assert machine.watch(client.watch_query("other", 4001)) is None  # looks at the new changes
    with CallCounter() as counter:
        assert machine.watch(query) is not None
    assert counter.calls < 60


def test_changes_since_query_cost_is_independent_of_unrelated_changes() -> None:
    def calls(writes: int) -> int:
        machine = EdgeConfig()
        query = changes_since_query(("site-1/", "global/"), 0)
        assert machine.watch(query) is None
        for number in range(writes):
            machine.apply(client.put_command(f"site-2/{number}", b"1"), AT)
        assert machine.watch(query) is None  # as after each batch: each change is looked at once
        with CallCounter() as counter:
            assert decode_changes(machine.query(query)) == (writes, [])
        return counter.calls

    assert calls(10) == calls(1000)


def test_idle_watch_resumed_at_a_later_revision_scans_no_unrelated_changes() -> None:
    def calls(writes: int) -> int:
        machine, scope = EdgeConfig(), ("site-1/", "global/")
        machine.apply(client.put_command("global/fps", b"1"), AT)
        assert machine.watch(changes_since_query(scope, 1)) is None
        for number in range(writes):
            machine.apply(client.put_command(f"site-2/{number}", b"1"), AT)
        assert len(decode_changes(machine.watch(changes_since_query(scope, 0)))[1]) == 1
        with CallCounter() as counter:
            assert machine.watch(changes_since_query(scope, 5)) is None
        return counter.calls

    assert calls(10) == calls(1000)


def test_watches_are_polled_only_when_one_may_have_events() -> None:
    machine = EdgeConfig(EdgeConfigLimits(keep_revisions=1000))
    queries = [client.watch_query(f"site-{number}/", 0) for number in range(10)]
    asked, answered = 0, 0
    for number in range(1, 2001):
        key = "site-3/fps" if number % 500 == 0 else f"elsewhere/{number}"
        machine.apply(client.put_command(key, b"1"), AT)
        if not machine.stirs():
            continue
        asked += 1
        for place, query in enumerate(queries):
            answer = machine.watch(query)
            if answer is not None:
                answered += 1
                revision = client.decode_watch(answer).revision
                queries[place] = client.watch_query(f"site-{place}/", revision)
                assert machine.watch(queries[place]) is None
    assert asked < 20
    assert answered >= 4 + 2 * len(queries)  # idle watches get progress before compaction
