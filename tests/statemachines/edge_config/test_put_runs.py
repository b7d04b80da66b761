"""Runs of puts and joined submissions give the results and the state of single commands."""

import random

import pytest
from msgpack import packb, unpackb

from paxos import codec
from paxos.codec.submissions import encode_submit
from paxos.core.config import FEATURE, FEATURE_MIN
from paxos.core.consensus.value import Value
from paxos.core.ids import CLOSE_REQUEST
from paxos.core.messages import OpenSession, Submit
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.edge_config import format as fmt
from statemachines.edge_config import mvcc
from statemachines.edge_config.client import Condition, Put, put_command, transaction_command
from statemachines.edge_config.format import SCHEMAS_KEY, EdgeConfigLimits
from statemachines.edge_config.kv import requests as kv
from statemachines.edge_config.machine import EdgeConfig
from statemachines.edge_config.put_runs import PutDecoder


class OneByOne(EdgeConfig):
    """A store without runs. It overrides ``apply``, so it gets no call of ``apply_all``."""

    def apply(self, command, at):
        return super().apply(command, at)

    def _apply_puts(self, *_):
        return []


def guarded(key, revision=0, value=b"1"):
    return transaction_command(
        [Condition(SCHEMAS_KEY, "revision", "==", revision)], [Put(key, value)]
    )


def sometimes(rng, usual, *rare):
    return usual if rng.random() < 0.96 else rng.choice(rare)


def random_command(rng, is_guarded, schemas_revision):
    key = rng.choice(["a", "b", "c/d", "\u00e9", f"new/{rng.randrange(40)}"])
    key = sometimes(rng, key, SCHEMAS_KEY, SCHEMAS_KEY, "", "/a", "a//b", "a\n", "k" * 300, 7, b"a")
    value = sometimes(rng, rng.randbytes(rng.randrange(300)), bytes(2001), "text", None, [1])
    content_type = sometimes(rng, fmt.JSON, "x/y", "", 5, fmt.JSON.encode(), "\u00e9")
    put = sometimes(rng, fmt.PUT, True, 1.0), key, value, content_type
    guard = SCHEMAS_KEY, fmt.REVISION, fmt.EQUAL, sometimes(rng, schemas_revision, 0, 1, False, 0.0)
    otherwise = sometimes(rng, [], [(fmt.DELETE, "a")], None, {})
    fields = (fmt.TRANSACTION, [guard], [put], otherwise) if is_guarded else put
    if rng.random() < 0.1:
        leased_put = fmt.PUT, "b", b"", fmt.JSON, rng.randint(1, 3)
        others = [(fmt.DELETE, "a"), (fmt.DELETE, SCHEMAS_KEY), (fmt.GRANT, 20_000), (*fields, 1)]
        fields = rng.choice([*others, (fmt.TRANSACTION, [], [leased_put], [])])
    data = packb((sometimes(rng, 1, 2, True, 1.0), *fields))
    return sometimes(rng, data, data[:-1], data + b"\0", data.replace(b"\xa1a", b"\xa1\xff"), b"")


def random_batch(rng, slot, next_requests, schemas_revision):
    items = [codec.encode(OpenSession(slot))] if slot < 4 else []
    is_guarded = rng.random() < 0.7
    for _ in range(rng.randrange(7)):
        session, count = sometimes(rng, rng.randint(1, 3), 4, 5), rng.choice([1, 1, 2, 5])
        first = max(1, next_requests.get(session, 1) - rng.choice([0] * 8 + [1, 3]))
        next_requests[session] = first + count
        acked = max(0, first - rng.choice([0, 1, 3, 9, 9, 9]))
        if rng.random() < 0.002:
            first, count = CLOSE_REQUEST, 1
        commands = tuple(
            random_command(rng, sometimes(rng, is_guarded, not is_guarded), schemas_revision)
            for _ in range(count)
        )
        machine = sometimes(rng, "config", "second", "unknown")
        frame = encode_submit(Submit(session, first, acked, machine, commands))
        items += sometimes(rng, [frame], ["sender", frame], [frame[:18]], [frame, frame])
        items += sometimes(rng, [], [codec.encode(OpenSession(slot))])
    return Value(slot * 1000, b"".join(map(packb, items)), None, slot * 1000)


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(each, marks=pytest.mark.slow) for each in range(2, 60))]
)
def test_batched_application_has_the_results_and_digests_of_single_commands(seed):
    rng = random.Random(seed)
    limits = EdgeConfigLimits(
        key_bytes_max=rng.choice([7, 1024, 1024, 1024, 4000]),
        value_bytes_max=2000,
        keep_revisions=rng.choice([1, 3, 20, 1000]),
        state_bytes_max=rng.choice([6000, 10**6, 10**6]),
        history_bytes_max=rng.choice([1000, 4000, 10**6]),
    )
    stores, requests_max = [EdgeConfig(limits), OneByOne(limits)], rng.choice([12, 100])
    batched, single = (
        Executor({"config": s, "second": type(s)(limits)}, codec.unpack_batch, 5, requests_max)
        for s in stores
    )
    next_requests = {}
    for slot in range(1, 60):
        item = unpackb(stores[0].query(packb((2, fmt.GET, SCHEMAS_KEY, None))))[2]
        value = random_batch(rng, slot, next_requests, item[mvcc.REVISION] if item else 0)
        feature = (FEATURE_MIN, FEATURE)[seed % 2]
        assert batched.apply(slot, value, feature) == single.apply(slot, value, feature)
        assert batched.digest() == single.digest()
        assert batched.results_digest == single.results_digest
        assert stores[0].quota_usage() == stores[1].quota_usage()
    assert batched.commands_run == single.commands_run > 0


@pytest.mark.parametrize("has_schemas", [False, True])
def test_guarded_puts_of_new_and_existing_keys_are_stored_by_one_loop(monkeypatch, has_schemas):
    store, at = EdgeConfig(), Stamp(1, 0, 0, 0)
    store.apply(put_command(SCHEMAS_KEY if has_schemas else "a", b"[]"), at)
    sizes, put_all = [], mvcc.MvccStore.put_all

    def count_and_put(self, writes, *arguments, **options):
        sizes.append(len(writes))
        return put_all(self, writes, *arguments, **options)

    monkeypatch.setattr(mvcc.MvccStore, "put_all", count_and_put)
    store.apply_all([guarded(key, int(has_schemas)) for key in "abab"], at)
    store.apply(guarded("c", int(has_schemas)), at)
    assert sizes == [4, 1]


def test_guarded_put_without_schemas_has_the_bytes_that_the_client_joins():
    command = fmt.GUARDED_PUT_PREFIX + put_command("a", b"1")[len(fmt.PUT_PREFIX) :] + b"\x90"
    assert command == guarded("a")


def test_write_to_the_schemas_fails_the_guard_of_the_next_put():
    results = EdgeConfig().apply_all([*map(guarded, ["a", SCHEMAS_KEY, "b"])], Stamp(1, 0, 0, 0))
    assert [unpackb(each)[1] for each in results] == [True, True, False]


@pytest.mark.parametrize("limit", [{"operations_max": 0}, {"key_bytes_max": 7}])
def test_guard_that_exceeds_a_limit_fails(limit):
    with pytest.raises(CommandFailed, match="the limit is"):
        EdgeConfig(EdgeConfigLimits(**limit)).apply(guarded("a"), Stamp(1, 0, 0, 0))


@pytest.mark.parametrize("make_command", [guarded, lambda key, value: put_command(key, value)])
def test_run_exempts_a_large_revision_from_the_history_quota_as_single_commands_do(
    monkeypatch, make_command
):
    monkeypatch.setattr(mvcc, "LARGE_REVISION_BYTES", 2000)
    commands = [packb((2, kv.LIST_LEASES, False)), make_command("a", value=bytes(3000))]
    commands += [make_command(key, value=b"") for key in "abc"]
    limits, at = EdgeConfigLimits(history_bytes_max=1000), Stamp(1, 0, 0, 0)
    batched, single = EdgeConfig(limits), OneByOne(limits)
    assert batched.apply_all(commands, at) == [single.apply(each, at) for each in commands]
    assert list(batched.snapshot()) == list(single.snapshot())
    assert (batched.quota_usage().history_bytes > 3000) == (make_command is guarded)


@pytest.mark.slow
def test_decoder_accepts_no_mutated_command_that_the_validators_read_differently():
    decoder, at = PutDecoder(fmt.DEFAULT_LIMITS), Stamp(1, 0, 0, 0)
    for command, revision in [(put_command("ab", b"c"), None), (guarded("ab"), 0)]:
        for index in range(len(command)):
            for byte in range(256):
                mutated = command[:index] + bytes([byte]) + command[index + 1 :]
                if decoder.decode([mutated], revision):
                    batched, single = EdgeConfig(), OneByOne()
                    assert batched.apply(mutated, at) == single.apply(mutated, at)
                    assert list(batched.snapshot()) == list(single.snapshot())
