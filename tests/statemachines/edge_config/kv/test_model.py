"""The configuration store against an independent model of etcd, mixed with native commands.

The limits are tiny, so ``KvClient`` has to join pages of ranges and of events.
"""

from __future__ import annotations

import unicodedata
from random import Random

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from jepsen_like.checkers.kv_commands import LeaseCommand, LeaseGrant, NativeCommand, encode
from jepsen_like.checkers.kv_leases import SECOND_US
from jepsen_like.checkers.kv_model import Rejected
from jepsen_like.checkers.kv_oracle import KvOracle, check_read
from jepsen_like.sim.clients.kv_requests import KEYS, RANGE_ENDS, RequestGenerator
from paxos.client.sync.wrappers import run_sync
from paxos.core.config import FEATURE_KV
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.requests import request
from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv import calls, requests
from statemachines.edge_config.kv import types as kv
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.keys import key_to_text, text_to_key
from statemachines.edge_config.machine import EdgeConfig
from tests.statemachines.stamps import set_level

LIMITS = EdgeConfigLimits(answer_items_max=2, answer_bytes_max=150, scan_max=3)
PREFIXES = ("", "a", "a/", "/", "é")

# ``RequestGenerator`` makes dozens of choices per request. One seed for all of them keeps
# Hypothesis fast, and a failure still shrinks to the few steps that matter.
randoms = st.integers(0, 2**32).map(Random)


def attempt(call, *arguments):
    try:
        return call(*arguments)
    except CommandFailed as failure:
        return failure


def nameable(key: bytes) -> bool:
    """Whether release 0.5.0 accepts the text of a key: no empty segment, no control character."""
    text = key_to_text(key)
    return all(text.split("/")) and "Cc" not in map(unicodedata.category, text)


class StoreAgainstModel(RuleBasedStateMachine):
    """``store`` applies batches and is restored from snapshots; ``plain`` does neither."""

    def __init__(self):
        super().__init__()
        self.store, self.plain = EdgeConfig(LIMITS), EdgeConfig(LIMITS)
        self.oracle = KvOracle()
        self.model = self.oracle.model
        self.client = KvClient(self)
        self.slot = 0
        self.feature = FEATURE_KV
        self.readings = []  # (an unread snapshot, its expected chunks)
        self.watchers = []  # [key, end, after]

    # --- the connection of ``KvClient`` ---

    async def query(self, _machine, query, _level="linearizable"):
        return self.slot, self.store.query(query)

    async def watch_once(self, _machine, query):
        data = self.store.watch(query)
        if data is None:
            raise BlockingIOError
        return self.slot, data

    async def execute(self, _machine, command):
        assert command == encode(kv.Txn())  # a read sends it to an empty store
        (response,) = self.apply([kv.Txn()])
        if isinstance(response, CommandFailed):
            raise response
        return self.slot, response

    # --- the log ---

    def next_slot(self, gap):
        self.slot += 1
        now = self.oracle.now + gap
        at = Stamp(self.slot, 0, now, now)
        set_level(at, self.feature)
        for each in (self.store, self.plain):
            if (due := each.due()) is not None and due <= now:
                each.pass_time(at)
                assert each.due() is None or each.due() > now
        self.oracle.advance_time(now, self.plain)
        return at

    def apply(self, commands, at=None):
        at = at or self.next_slot(1000)
        responses = []
        for position, command in enumerate(commands):
            before = list(self.plain.snapshot())
            response = attempt(self.plain.apply, encode(command), at.moved_to(position))
            self.oracle.check_command(command, at, response)
            if isinstance(response, CommandFailed):
                assert list(self.plain.snapshot()) == before
            responses.append(response)
        together = self.store.apply_all(list(map(encode, commands)), at)
        assert list(map(repr, together)) == list(map(repr, responses))
        assert list(self.store.snapshot()) == list(self.plain.snapshot())
        return responses

    @initialize(rng=randoms, is_upgraded=st.booleans())
    def start(self, rng, is_upgraded):
        if is_upgraded:
            self.feature = FEATURE_KV - 1
            self.commands(rng, 12)
            self.feature = FEATURE_KV
        self.commands(rng, rng.choice((0, 12)))

    @rule(rng=randoms, count=st.integers(1, 8))
    def commands(self, rng, count):
        self.apply([RequestGenerator(rng, self.model).command() for _ in range(count)])

    @rule(rng=randoms)
    def attach(self, rng):
        lease = rng.choice((-1, 7, 2**63 - 1))
        puts = [kv.Put(key, b"1", lease) for key in rng.sample(KEYS, 4)]
        self.apply([LeaseGrant(rng.choice((2, 3)), lease), kv.Txn(success=puts)])

    @rule(gap=st.sampled_from([0.2, 0.5, 0.7, 1.1, 10]), count=st.integers(1, 6))
    def pass_time(self, gap, count):
        for _ in range(count):
            at = self.next_slot(int(gap * SECOND_US))
        self.apply(
            [LeaseCommand(requests.TIME_TO_LIVE, each) for each in self.oracle.lease_terms], at
        )

    # --- etcd's queries ---

    @rule(rng=randoms)
    def read(self, rng):
        for _ in range(5):
            txn = RequestGenerator(rng, self.model).read()
            check_read(self.model, txn, attempt(self.store.query, calls.read_query(txn)))
            self.check_range(RequestGenerator(rng, self.model).range())
        self.check_range(
            kv.Range(b"\0", b"\0", revision=RequestGenerator(rng, self.model).revision())
        )
        status = run_sync(self.client.status())
        assert (status.revision, status.oldest) == (self.model.revision, self.model.oldest)

    def check_range(self, read):
        found = attempt(run_sync, self.client.range(read))
        try:
            assert found == self.model.run(read)
        except Rejected as rejected:
            assert type(found) in rejected.errors

    @rule(key=st.sampled_from(KEYS), end=st.sampled_from(RANGE_ENDS), back=st.integers(0, 12))
    def start_watch(self, key, end, back):
        self.watchers.append([key, end, max(0, len(self.model.states) - 1 - back)])
        self.poll_watches(wait=False)

    @rule(wait=st.booleans())
    def poll_watches(self, wait):
        for watcher in self.watchers:
            while self.poll(watcher, wait):
                pass

    def poll(self, watcher, wait):
        """Fetch the next events of a watcher, and return whether it made progress."""
        key, end, after = watcher
        try:
            found = run_sync(self.client.changes(key, end, after, wait=wait))
        except BlockingIOError:
            assert not self.model.events(key, end, after, self.model.revision)
            return False
        except kv.KeyCompacted as error:
            assert after < self.model.oldest == error.oldest - 1
            watcher[2] = self.model.oldest
            return True
        assert list(found.events) == self.model.events(key, end, after, found.through)
        assert after <= found.through <= found.revision == self.model.revision
        assert found.through > after or after >= len(self.model.states) - 1
        watcher[2] = found.through
        return found.through > after

    # --- native queries ---

    def native(self, version, *fields):
        return msgpack.unpackb(self.store.query(request(version, *fields)))[1:]

    @rule(version=st.sampled_from([1, 2]), prefix=st.sampled_from(PREFIXES), rng=randoms)
    def list_natively(self, version, prefix, rng):
        revision = rng.randint(self.model.oldest, len(self.model.states) - 1)
        expected = [
            [key_to_text(key), each.value, each.create_revision, each.mod_revision, each.version]
            for key, each in sorted(self.model.states[revision].items())
            if key_to_text(key).startswith(prefix) and (version == 2 or nameable(key))
        ]
        found, names, start = [], [], ""
        while start is not None:
            _, items, start = self.native(
                version, fmt.RANGE, prefix, start, None, 9, revision, False
            )
            found += [[key, value, *rest] for key, value, _, *rest, _ in items]
        assert found == expected
        start = ""
        while start is not None:
            _, items, start = self.native(version, fmt.LIST_KEYS, prefix, start, 9, revision)
            names += items
        assert names == [[key, changed, len(value)] for key, value, _, changed, _ in expected]
        for lease in self.oracle.lease_terms.keys() - self.oracle._reused_lease_ids - {-1}:
            keys = [key for key in self.model.attached_keys(lease) if version == 2 or nameable(key)]
            assert self.native(version, fmt.LEASE, lease)[2] == list(map(key_to_text, keys))

    @rule(version=st.sampled_from([1, 2]), prefix=st.sampled_from(PREFIXES))
    def follow_natively(self, version, prefix):
        after, latest = self.model.oldest, len(self.model.states) - 1
        # Native clients get only the last change of a key in a revision.
        net = {
            (key_to_text(each.kv.key), each.kv.mod_revision): None
            if each.deleted
            else each.kv.value
            for each in self.model.events(b"\0", b"\0", after, latest)
            if version == 2 or nameable(each.kv.key)
        }
        expected = [[key, value, at] for (key, at), value in net.items() if key.startswith(prefix)]
        found = []
        while after < latest:
            after, items = self.native(version, fmt.CHANGES_SINCE, (prefix,), after)
            found += [[key, value, revision] for key, value, _, _, revision, _, _ in items]
        assert found == expected

    # --- snapshots ---

    @rule()
    def restore(self):
        chunks = list(self.store.snapshot())
        self.store = EdgeConfig(LIMITS)
        self.store.restore(chunks)

    @rule()
    def start_reading(self):
        self.readings.append((self.store.snapshot(), list(self.plain.snapshot())))

    def teardown(self):
        for unread, expected in self.readings:
            assert list(unread) == expected


def run(examples):
    chosen = settings(max_examples=examples, stateful_step_count=30)
    run_state_machine_as_test(StoreAgainstModel, settings=chosen)


@pytest.mark.slow
def test_store_agrees_with_a_model_of_etcd():
    run(settings().max_examples // 2)


@pytest.mark.slow
def test_store_matches_the_etcd_model_in_an_extended_run():
    run(settings().max_examples * 3)


# --- the key mapping ---

pieces = st.binary(max_size=2) | st.text(max_size=2).map(str.encode) | st.sampled_from(KEYS)
binary_keys = st.lists(pieces, max_size=4).map(b"".join)


@pytest.mark.slow
@given(stem=binary_keys, tails=st.lists(binary_keys, min_size=2, max_size=8))
def test_key_mapping_keeps_the_order_and_is_reversible(stem, tails):
    keys = sorted({stem + tail for tail in tails} | {stem[:size] for size in range(len(stem))})
    texts = [key_to_text(key).encode().decode() for key in keys]
    assert texts == sorted(set(texts))
    assert list(map(text_to_key, texts)) == keys


@given(text=st.text().filter(lambda text: "\U0010ffff" * 2 not in text))
def test_key_of_a_native_client_is_its_utf8_encoding(text):
    assert (key_to_text(text.encode()), text_to_key(text)) == (text, text.encode())


def test_oracle_handles_simultaneous_lease_expiry_in_an_empty_store():
    store, oracle = EdgeConfig(), KvOracle()
    for position in range(2):
        command, at = NativeCommand(fmt.GRANT, SECOND_US), Stamp(1, position, 0, 0)
        set_level(at, FEATURE_KV - 1)
        oracle.check_command(command, at, store.apply(encode(command), at))
    ended = []
    while (due := store.due()) is not None:
        store.pass_time(Stamp(2, 0, due, due))
        ended += oracle.advance_time(due, store)
    assert len(ended) == 2
