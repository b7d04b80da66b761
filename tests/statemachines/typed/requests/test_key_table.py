"""An idempotency key returns its first result whatever has happened since, within a quota."""

import tracemalloc
from dataclasses import field

import pytest

import paxos
from paxos import Stamp
from statemachines.typed.requests import key_table
from statemachines.typed.requests.base import NOT_KNOWN
from statemachines.typed.requests.idempotency import (
    KEY_REUSED_PREFIX,
    make_key_wrapper,
)
from statemachines.typed.requests.key_table import KeyTable, decode_key_usage, quota_request
from tests.statemachines.typed.requests.keyed_shop import release, submit, use_key


def test_retry_succeeds_after_a_nested_record_was_renamed_and_extended():
    old, old_command = release("Item")
    assert submit(old, old_command()) == 1
    new, new_command = release("LineItem", ("count", int, field(default=1)))
    new.restore(old.snapshot())
    assert submit(new, new_command()) == submit(new, old_command()) == 1
    with pytest.raises(paxos.CommandFailed, match=KEY_REUSED_PREFIX):
        submit(new, new_command("vase"))


def test_retry_succeeds_after_the_first_grant_has_given_its_caller_a_name():
    machine, command = release("Item")
    assert submit(machine, command()) == submit(machine, command(), caller="ann") == 1
    assert submit(machine, command("vase"), caller="bob") == 2


def test_quota_is_replicated_and_refuses_only_new_keys():
    machine, command = release("Item")
    assert decode_key_usage(machine.apply(quota_request(1), Stamp(1, 0, 1))) == (0, 0, 1)
    machine.restore(machine.snapshot())
    assert submit(machine, command()) == submit(machine, command()) == 1
    with pytest.raises(paxos.CommandFailed, match=r"quota exceeded: .*paxos quota .* --keys"):
        submit(machine, command(), "other")
    usage = decode_key_usage(machine.query(quota_request()))
    assert usage == (1, key_table.KEY_OVERHEAD_BYTES + 1, 1)
    assert submit(machine, command(), "other", time=2_000_000) == 2


@pytest.mark.parametrize("limit", [0, -1, 2**63, "1", None])
def test_invalid_quota_is_rejected(limit):
    with pytest.raises(paxos.CommandFailed, match="malformed"):
        release("Item")[0].apply(quota_request(limit), Stamp(1, 0, 1))


def test_only_an_administrator_sets_the_quota_and_only_from_level_10():
    machine, _ = release("Item")
    (ownership,) = machine.command_needs(quota_request(1))
    assert ownership.fallback == (paxos.RequiredPermission("administer"),)
    keyed = make_key_wrapper(0, "k", 1)(quota_request(1))
    old, _ = release("Item", level=9)
    for each, command in ((machine, keyed), (old, quota_request(1))):
        with pytest.raises(paxos.CommandFailed, match=NOT_KNOWN):
            each.apply(command, Stamp(1, 0, 1))


@pytest.mark.slow
def test_key_is_charged_about_the_memory_that_it_takes():
    tracemalloc.start()
    try:
        table = KeyTable()
        for number in range(20_000):
            use_key(table, f"{number:036}", number * 10_000, 10**12, result=bytes(85))
        memory = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert 0.8 < memory / table.usage().bytes < 1.1


def test_purge_keeps_each_key_in_force_and_frees_its_result():
    old, buy = release("Item", level=9)
    submit(old, buy(), "ann@example.org")
    machine, buy = release("Item")
    machine.restore(old.snapshot())
    submit(machine, buy(), "new")
    machine._paxos_purge()
    usage, chunks = machine._key_usage(), list(machine.snapshot())
    assert b"ann@example.org" not in b"".join(chunks)
    machine.restore(chunks)
    assert machine._key_usage() == usage
    for key in ("ann@example.org", "new"):
        with pytest.raises(paxos.CommandFailed, match="was applied"):
            submit(machine, buy(), key)
        with pytest.raises(paxos.CommandFailed, match=KEY_REUSED_PREFIX):
            submit(machine, buy("desk"), key)
    assert submit(machine, buy(), "new", time=2_000_000) == 3
