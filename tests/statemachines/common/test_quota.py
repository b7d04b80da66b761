"""Byte limits for the state and the history of the configuration store and the task log."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.quota import (
    ENTRY_OVERHEAD_BYTES,
    QUOTA,
    decode_usage,
    quota_command,
    quota_query,
)
from statemachines.common.requests import request
from statemachines.edge_config import client as config
from statemachines.edge_config import lease_requests as leases
from statemachines.edge_config.machine import EdgeConfig
from statemachines.recipes.counter import add_command
from statemachines.task_log import requests as tasks
from statemachines.task_log.machine import TaskLog
from tests.statemachines.stamps import set_level

MIB = 1024**2


def at(feature=5, time=1):
    stamp = Stamp(1, 0, time, time)
    set_level(stamp, feature)
    return stamp


def usage(machine):
    return decode_usage(machine.query(quota_query()))


def restored(machine):
    copy = type(machine)()
    copy.restore(machine.snapshot())
    return copy


def limited(kind, state=None, history=None):
    machine = kind()
    machine.apply(quota_command(state, history), at())
    return machine


def snapshot_bytes(machine):
    return sum(map(len, machine.snapshot()))


def test_history_of_one_large_key_is_limited_in_bytes_by_default():
    store, put = EdgeConfig(), config.put_command("model", bytes(MIB))
    for _ in range(100):
        store.apply(put, at())
    assert 28 * MIB < snapshot_bytes(store) < 32 * MIB
    with pytest.raises(CommandFailed, match="compacted"):
        store.query(config.get_query("model", 1))


def test_history_quota_applies_from_the_first_write_at_feature_level_5():
    store, put = limited(EdgeConfig, history=10_000), config.put_command("k", bytes(1000))
    for _ in range(50):
        store.apply(put, at(4))
    assert config.decode_stats(store.query(config.stats_query())).oldest_revision == 0
    store.apply(put, at(5))
    assert 8_000 < usage(store).history_bytes <= 10_000


def test_watch_that_is_up_to_date_sees_a_revision_larger_than_the_history_limit():
    store = limited(EdgeConfig, history=1)
    store.apply(config.put_command("k", bytes(1000)), at())
    store.apply(config.delete_command("k"), at())
    (event,) = config.decode_watch(store.watch(config.watch_query("k", 1))).events
    assert event.value is None


def test_idle_watch_is_advanced_before_large_writes_compact_its_revision():
    store, after = limited(EdgeConfig, history=20_000), 0
    for _ in range(200):
        store.apply(config.put_command("busy", bytes(1000)), at())
        if store.stirs() or not after:
            answer = store.watch(config.watch_query("idle/", after))
            after = after if answer is None else config.decode_watch(answer).revision
        assert after >= config.decode_stats(store.query(config.stats_query())).oldest_revision
    assert after > 180


GROWING = [
    config.put_command("new", b""),
    config.put_command("a", bytes(1001)),
    config.compare_and_set_command("new", None, b"1"),
    config.transaction_command([], [config.Put("new", bytes(2000)), config.Delete("a")]),
    add_command("counter", 1),
]


def full_store():
    store = limited(EdgeConfig, state=2000)
    store.apply(leases.grant_command(1), at())
    store.apply(config.put_command("a", bytes(1000)), at())
    store.apply(config.transaction_command([], [config.Put("b", bytes(1000), lease=1)]), at())
    return restored(store)


@pytest.mark.parametrize("command", GROWING)
def test_full_store_rejects_growth_until_data_is_deleted(command):
    store = full_store()
    before = list(store.snapshot())
    with pytest.raises(CommandFailed, match=r"quota exceeded.*2000 bytes.*paxos quota"):
        store.apply(command, at())
    assert [type(each) for each in store.apply_all([command] * 2, at())] == [CommandFailed] * 2
    assert list(store.snapshot()) == before
    store.apply(config.delete_command("b"), at())
    store.apply(command, at())


@pytest.mark.parametrize("command", GROWING)
def test_quota_is_not_enforced_below_feature_level_5(command):
    store = full_store()
    before = usage(store).state_bytes
    store.apply(command, at(4))
    assert usage(store).state_bytes > before


def test_full_store_accepts_overwrites_renewals_and_expiry():
    store = full_store()
    store.apply(config.put_command("a", bytes(1000)), at())
    store.apply(leases.renew_command(1), at())
    store.pass_time(at(time=5_000_000))
    assert usage(store).state_bytes == ENTRY_OVERHEAD_BYTES + 1 + 1000


@pytest.mark.parametrize("limit", [0, -1, True, "1", 1.5])
@pytest.mark.parametrize("kind", [EdgeConfig, TaskLog])
def test_limit_that_is_not_a_positive_integer_is_refused(kind, limit):
    with pytest.raises(CommandFailed, match="malformed"):
        kind().apply(request(1, QUOTA, limit, None), at())


KEYS = st.sampled_from(["a", "b", "quota"])
COMMANDS = st.one_of(
    st.builds(config.put_command, KEYS, st.integers(0, 900).map(bytes)),
    st.builds(config.delete_command, KEYS),
    st.builds(quota_command, st.none() | st.integers(1, 3000), st.none() | st.integers(1, 3000)),
    st.builds(config.retain_command, st.integers(1, 5)),
    st.just(b"junk"),
)


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from([4, 5]), st.lists(COMMANDS, max_size=8)), max_size=8))
def test_quota_state_is_identical_for_batched_unbatched_and_restored_stores(batches):
    single, batched = EdgeConfig(), EdgeConfig()
    for feature, commands in batches:
        results = []
        for command in commands:
            try:
                results.append(single.apply(command, at(feature)))
            except CommandFailed as error:
                results.append(error)
        assert list(map(repr, batched.apply_all(commands, at(feature)))) == list(map(repr, results))
        batched = restored(batched)
        assert list(batched.snapshot()) == list(single.snapshot())
        assert usage(batched) == usage(single)


def submit(number):
    return tasks.submit_command([tasks.task_spec(f"t{number}", "resize", payload=bytes(10_000))])


def test_full_task_log_refuses_new_tasks_until_one_is_finished():
    log = limited(TaskLog, state=20_000)
    log.apply(submit(1), at())
    log.apply(submit(2), at())
    log = restored(log)
    with pytest.raises(CommandFailed, match="quota exceeded"):
        log.apply(submit(3), at())
    log.apply(submit(2), at())  # a repeated submission adds nothing
    log.apply(tasks.cancel_command("t1"), at())
    log.apply(submit(3), at())
    log.apply(submit(4), at(4))


@pytest.mark.parametrize(("feature", "kept"), [(4, 20), (5, 4)])
def test_finished_tasks_are_limited_in_bytes_from_feature_level_5(feature, kept):
    log = limited(TaskLog, history=50_000)
    for number in range(20):
        log.apply(submit(number), at(feature))
        log.apply(tasks.cancel_command(f"t{number}"), at(feature))
    assert usage(log) == usage(restored(log))
    assert usage(log)[:2] == (0, kept * (10_000 + ENTRY_OVERHEAD_BYTES))
