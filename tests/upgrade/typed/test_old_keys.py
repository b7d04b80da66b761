"""The idempotency keys of feature level 9."""

from random import Random

import pytest

import paxos
from paxos.upgrade.typed_rules import Level9Rules
from statemachines.typed.requests.idempotency import (
    KEY_REUSED_PREFIX,
)
from statemachines.typed.requests.key_table import KeyTable
from tests.statemachines.typed.requests.keyed_shop import release, submit, use_key


def test_key_of_level_9_outlasts_the_upgrade():
    old, command = release("Item", level=9)
    assert submit(old, command()) == 1
    new, _ = release("Item")
    new.restore(old.snapshot())
    assert list(new.snapshot()) == list(old.snapshot())
    assert submit(new, command()) == 1
    with pytest.raises(paxos.CommandFailed, match=KEY_REUSED_PREFIX):
        submit(new, command("vase"))
    assert submit(new, command("vase"), time=2_000_000) == 2
    assert new._key_usage().count == 1


def test_level_9_removes_the_same_expired_keys_as_release_0_8():
    """That release kept the keys in a dictionary, and removed eight in the order of expiry."""
    rng, table, expected, time = Random(1), KeyTable(), {}, 0
    for _ in range(3000):
        time += rng.choice([0, 0, 1000, 100_000, 5_000_000 * (rng.random() < 0.05)])
        key, ttl_us = str(rng.randrange(300)), rng.choice([1000, 3_000_000, 20_000_000])
        use_key(table, key, time, ttl_us, Level9Rules)
        if expected.get(name := f"0:{key}", 0) <= time:
            expected.pop(name, None)
            for expiry, each in sorted((e, n) for n, e in expected.items())[:8]:
                if expiry <= time:
                    del expected[each]
            expected[name] = time + ttl_us
        assert [record[1:3] for record in table.capture()] == list(expected.items())
    assert table.usage().bytes == sum(256 + len(name) for name in expected)
