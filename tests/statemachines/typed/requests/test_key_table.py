"""An idempotency key returns its first result whatever has happened since, within a quota."""

import tracemalloc
from dataclasses import dataclass, field, make_dataclass
from random import Random

import pytest

import paxos
from paxos import Stamp, typed
from paxos.core.config import FEATURE, FEATURE_KEY_QUOTA
from statemachines.typed.codec.serialization import from_bytes
from statemachines.typed.requests import key_table
from statemachines.typed.requests.base import NOT_KNOWN, Encoding, encode
from statemachines.typed.requests.idempotency import (
    KEY_REUSED_PREFIX,
    KeyedCommand,
    make_key_wrapper,
)
from statemachines.typed.requests.key_table import KeyTable, decode_key_usage, quota_request


@dataclass
class Shop(typed.State):
    orders: int = 0


def release(record_name, *new_fields, level=FEATURE):
    """Return a machine, and a function that builds its command."""
    item = make_dataclass(record_name, [("sku", str), *new_fields], frozen=True)

    @dataclass(frozen=True)
    class Buy(typed.Command[Shop, int]):
        lines: list[item]

        def apply(self, shop, at):
            shop.orders += 1
            return shop.orders

    machine = typed.Machine(Shop, Buy)
    machine.adopt(1, machine.common_schema(1, [machine.describe()], b"", True, level))
    return machine, lambda sku="lamp": Buy([item(sku)])


def submit(machine, command, key="k", caller="", time=1):
    at = Stamp(1, 0, time)
    at.caller, at.feature = caller, FEATURE
    keyed = make_key_wrapper(command, key, 1)(encode(command, Encoding.EXACT))
    return from_bytes(machine.apply(keyed, at))


def test_retry_succeeds_after_a_nested_record_was_renamed_and_extended():
    old, old_command = release("Item")
    assert submit(old, old_command()) == 1
    new, new_command = release("LineItem", ("count", int, field(default=1)))
    new.restore(old.snapshot())
    assert submit(new, new_command()) == submit(new, old_command()) == 1
    with pytest.raises(paxos.CommandFailed, match=KEY_REUSED_PREFIX):
        submit(new, new_command("vase"))


def test_key_of_level_9_outlasts_the_upgrade():
    old, command = release("Item", level=FEATURE_KEY_QUOTA - 1)
    assert submit(old, command()) == 1
    new, _ = release("Item")
    new.restore(old.snapshot())
    assert list(new.snapshot()) == list(old.snapshot())
    assert submit(new, command()) == 1
    with pytest.raises(paxos.CommandFailed, match=KEY_REUSED_PREFIX):
        submit(new, command("vase"))
    assert submit(new, command("vase"), time=2_000_000) == 2
    assert new._key_usage().count == 1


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
    old, _ = release("Item", level=FEATURE_KEY_QUOTA - 1)
    for each, command in ((machine, keyed), (old, quota_request(1))):
        with pytest.raises(paxos.CommandFailed, match=NOT_KNOWN):
            each.apply(command, Stamp(1, 0, 1))


def use_key(table, key, time, ttl_us, level=FEATURE, result=b""):
    keyed = KeyedCommand(key, bytes(16), ttl_us, b"")
    table.apply_once(keyed, b"", Stamp(1, 0, time), lambda *_: result, level)


def test_level_9_removes_the_same_expired_keys_as_release_0_8():
    """That release kept the keys in a dictionary, and removed eight in the order of expiry."""
    rng, table, expected, time = Random(1), KeyTable(), {}, 0
    for _ in range(3000):
        time += rng.choice([0, 0, 1000, 100_000, 5_000_000 * (rng.random() < 0.05)])
        key, ttl_us = str(rng.randrange(300)), rng.choice([1000, 3_000_000, 20_000_000])
        use_key(table, key, time, ttl_us, level=9)
        if expected.get(name := f"0:{key}", 0) <= time:
            expected.pop(name, None)
            for expiry, each in sorted((e, n) for n, e in expected.items())[:8]:
                if expiry <= time:
                    del expected[each]
            expected[name] = time + ttl_us
        assert [record[1:3] for record in table.capture()] == list(expected.items())
    assert table.usage(9).bytes == sum(256 + len(name) for name in expected)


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
    assert 0.8 < memory / table.usage(FEATURE).bytes < 1.1


def test_purge_keeps_each_key_in_force_and_frees_its_result():
    old, buy = release("Item", level=FEATURE_KEY_QUOTA - 1)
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
