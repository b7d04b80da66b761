"""Leases of the configuration store: attached keys exist for as long as the lease is renewed."""

from __future__ import annotations

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, invariant, rule
from msgpack import packb

from paxos.core.state_machine import CommandFailed, Stamp, Timed
from statemachines.common.snapshot_records import SnapshotDamaged, encode_chunks, read_records
from statemachines.edge_config import client
from statemachines.edge_config import lease_requests as leases
from statemachines.edge_config.client import Condition, Delete, Put
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.lease_requests import LeaseEnded, LeaseState
from statemachines.edge_config.machine import EdgeConfig
from statemachines.recipes.counter import add_command

SECOND = 1_000_000
OLD_RELEASE_STAMP = Stamp(1, 0, 5)
"""A stamp of a log in which replicas of earlier releases may take part."""


class Store:
    """A configuration store with a manual clock."""

    def __init__(self, limits: EdgeConfigLimits | None = None) -> None:
        self.machine = EdgeConfig(limits or EdgeConfigLimits())
        self.now = 0

    def run(self, command: bytes) -> bytes:
        return self.machine.apply(command, Stamp(1, 0, self.now, self.now + 99))

    def wait(self, seconds: float) -> None:
        """Let time pass, as the executor does before a batch."""
        self.now += round(seconds * SECOND)
        due = self.machine.due()
        if due is not None and due <= self.now:
            self.machine.pass_time(Stamp(2, 0, self.now, self.now + 99))
            due = self.machine.due()
            assert due is None or due > self.now

    def grant(self, seconds: float) -> int:
        return leases.decode_grant_response(self.run(leases.grant_command(seconds))).lease

    def renew(self, lease: int) -> None:
        leases.decode_renew_response(self.run(leases.renew_command(lease)))

    def end(self, lease: int) -> int:
        return leases.decode_revoke_response(self.run(leases.revoke_command(lease))).deleted

    def write(self, *operations: Put | Delete) -> int:
        return client.decode_transaction(
            self.run(client.transaction_command((), operations))
        ).revision

    def keys(self) -> list[str]:
        page = client.decode_page(self.machine.query(client.range_query()))
        return [item.key for item in page.items]

    def look(self, lease: int) -> LeaseState:
        return leases.decode_lease(self.machine.query(leases.lease_query(lease)))

    def events(self, after: int) -> list[tuple[str, str, int]]:
        answer = self.machine.watch(client.watch_query("", after))
        assert answer is not None
        return [(e.type, e.key, e.revision) for e in client.decode_watch(answer).events]


def test_edge_config_is_a_timed_state_machine() -> None:
    assert isinstance(EdgeConfig(), Timed)


def test_lease_expiry_deletes_its_keys_in_one_revision() -> None:
    store = Store()
    lease = store.grant(10)
    revision = store.write(Put("b", b"", lease=lease), Put("a", b"", lease=lease), Put("c", b""))
    store.wait(9)
    assert store.keys() == ["a", "b", "c"]
    store.wait(1)
    assert store.keys() == ["c"]
    assert store.events(revision) == [("delete", "a", revision + 1), ("delete", "b", revision + 1)]


def test_renewal_restarts_the_full_ttl() -> None:
    store = Store()
    lease = store.grant(10)
    store.write(Put("a", b"", lease=lease))
    store.wait(9)
    store.renew(lease)
    store.wait(9)
    assert store.keys() == ["a"]
    assert store.look(lease) == LeaseState(10.0, ("a",), 1)
    store.wait(1)
    assert store.keys() == []
    assert store.look(lease) == LeaseState(None, (), 2)


def test_leases_expire_in_deadline_order_with_one_revision_each() -> None:
    store = Store()
    late, early = store.grant(10), store.grant(5)
    revision = store.write(Put("a", b"", lease=late), Put("b", b"", lease=early))
    store.wait(60)
    assert store.events(revision) == [("delete", "b", revision + 1), ("delete", "a", revision + 2)]


def test_using_an_expired_lease_fails_and_changes_nothing() -> None:
    store = Store()
    lease = store.grant(1)
    store.wait(1)
    for command in (
        leases.renew_command(lease),
        client.transaction_command((), [Put("a", b""), Put("b", b"", lease=lease)]),
    ):
        with pytest.raises(CommandFailed) as refused:
            store.run(command)
        failure = client.decode_failure(refused.value)
        assert isinstance(failure, LeaseEnded)
        assert failure.lease == lease
    assert store.keys() == []
    assert store.end(lease) == 0  # revoking it is not an error


def test_revoking_a_lease_deletes_its_keys_immediately() -> None:
    store = Store()
    lease = store.grant(1000)
    store.write(Put("a", b"", lease=lease), Put("b", b"", lease=lease))
    assert store.end(lease) == 2
    assert store.keys() == []


@pytest.mark.parametrize(
    "command",
    [
        client.put_command("a", b"new"),
        client.compare_and_set_command("a", b"old", b"new"),
        client.transaction_command((), [Put("a", b"new")]),
        client.transaction_command([Condition("b", "version", "==", 0)], [Put("a", b"new")]),
    ],
)
def test_overwriting_a_key_without_a_lease_detaches_it(command: bytes) -> None:
    store = Store()
    lease = store.grant(1)
    store.write(Put("a", b"old", lease=lease))
    store.run(command)
    store.wait(2)
    assert store.keys() == ["a"]


@pytest.mark.parametrize(
    "delete", [client.delete_command("a"), client.transaction_command((), [Delete("a")])]
)
def test_recreated_key_is_not_attached_to_its_old_lease(delete: bytes) -> None:
    store = Store()
    lease = store.grant(1)
    store.write(Put("a", b"", lease=lease))
    store.run(delete)
    store.run(client.put_command("a", b""))
    store.wait(2)
    assert store.keys() == ["a"]


def test_key_moves_from_one_lease_to_another() -> None:
    store = Store()
    short, long = store.grant(1), store.grant(5)
    store.write(Put("a", b"", lease=short))
    store.write(Put("a", b"", lease=long))
    store.wait(2)
    assert store.keys() == ["a"]
    store.wait(3)
    assert store.keys() == []


def test_limits_on_ttl_lease_count_and_attached_keys_are_enforced() -> None:
    store = Store(EdgeConfigLimits(leases_max=2, lease_keys_max=2, lease_length_max=10 * SECOND))
    with pytest.raises(CommandFailed, match="lease too long: the limit is 10 seconds"):
        store.run(leases.grant_command(11))
    lease = store.grant(10)
    store.grant(1)
    with pytest.raises(CommandFailed, match="too many leases: the limit is 2"):
        store.grant(1)
    store.write(Put("a", b"", lease=lease), Put("b", b"", lease=lease))
    store.write(Put("b", b"", lease=lease))  # already attached
    with pytest.raises(CommandFailed, match="too many keys on one lease: the limit is 2"):
        store.write(Put("c", b"", lease=lease))
    store.wait(1)
    assert store.grant(1) == 3


@pytest.mark.parametrize("seconds", [0, -1, 1e-7, float("nan"), float("inf"), 367 * 86_400])
def test_invalid_ttl_is_rejected_by_the_client(seconds: float) -> None:
    with pytest.raises(client.RequestInvalid, match=r"a lease must last 0\.000001 to"):
        leases.grant_command(seconds)


def test_lease_ids_are_not_reused_after_a_restore() -> None:
    store = Store()
    store.grant(1)
    store.machine.skip_numbers(1000)
    assert store.grant(1) > 1000


@pytest.mark.parametrize(
    ("command", "text"),
    [
        (leases.grant_command(1), "malformed: unknown command"),
        (add_command("a", 1), "malformed: unknown command"),
        (leases.renew_command(1), "malformed: unknown command"),
        (leases.revoke_command(1), "malformed: unknown command"),
        (
            client.transaction_command((), [Put("a", b"", lease=1)]),
            "malformed: unknown operation",
        ),
    ],
)
def test_lease_commands_are_rejected_while_older_replicas_may_be_members(
    command: bytes, text: str
) -> None:
    with pytest.raises(CommandFailed) as refused:
        EdgeConfig().apply(command, OLD_RELEASE_STAMP)
    assert str(refused.value) == text


@pytest.mark.parametrize("records", [[(1,), ("a", 1)], [(1,), (1, 5, 5), ("a", 1)]])
def test_snapshot_with_corrupt_lease_records_is_rejected(records: list[tuple[object, ...]]) -> None:
    head = next(read_records(EdgeConfig().snapshot()))
    with pytest.raises(SnapshotDamaged):
        EdgeConfig().restore(encode_chunks([head, *records]))


def test_snapshot_format_without_leases_is_unchanged() -> None:
    store = Store()
    store.write(Put("a", b""))
    records = list(read_records(store.machine.snapshot()))
    assert records == [("edge_config", 1, 1, 0, 10_000), (1, "a", b"", client.BYTES, 99)]


KEYS = st.sampled_from(["a", "b", "c", "d"])


class LeasesMatchModel(RuleBasedStateMachine):
    """Grants, renewals, writes and time in any order, checked against a simple model."""

    granted = Bundle("granted")

    def __init__(self) -> None:
        super().__init__()
        self.store = Store()
        self.twin = Store()  # restored from a snapshot now and then
        self.ends: dict[int, tuple[int, int]] = {}  # lease -> (TTL, expiry time)
        self.there: dict[str, int] = {}  # key -> lease, or 0

    def both(self, command: bytes) -> bytes | None:
        answers: list[bytes | str] = []
        for store in (self.store, self.twin):
            try:
                answers.append(store.run(command))
            except CommandFailed as failure:
                answers.append(str(failure))
        assert answers[0] == answers[1]
        return answers[0] if isinstance(answers[0], bytes) else None

    @rule(target=granted, seconds=st.integers(1, 5))
    def grant(self, seconds: int) -> int:
        answer = self.both(leases.grant_command(seconds))
        assert answer is not None
        lease = leases.decode_grant_response(answer).lease
        assert lease not in self.ends
        self.ends[lease] = (seconds * SECOND, self.store.now + seconds * SECOND)
        return lease

    @rule(lease=granted)
    def renew(self, lease: int) -> None:
        alive = lease in self.ends
        assert (self.both(leases.renew_command(lease)) is not None) == alive
        if alive:
            length = self.ends[lease][0]
            self.ends[lease] = (length, self.store.now + length)

    @rule(lease=granted)
    def end(self, lease: int) -> None:
        assert self.both(leases.revoke_command(lease)) is not None
        self.forget(lease)

    @rule(key=KEYS, lease=granted)
    def put_with_lease(self, key: str, lease: int) -> None:
        done = self.both(client.transaction_command((), [Put(key, b"", lease=lease)]))
        assert (done is not None) == (lease in self.ends)
        if done is not None:
            self.there[key] = lease

    @rule(key=KEYS)
    def put(self, key: str) -> None:
        self.both(client.put_command(key, b""))
        self.there[key] = 0

    @rule(key=KEYS)
    def delete(self, key: str) -> None:
        self.both(client.delete_command(key))
        self.there.pop(key, None)

    @rule(seconds=st.sampled_from([0.5, 1, 3]))
    def wait(self, seconds: float) -> None:
        self.store.wait(seconds)
        self.twin.wait(seconds)
        for lease in [n for n, (_, end) in self.ends.items() if end <= self.store.now]:
            self.forget(lease)

    @rule()
    def restore(self) -> None:
        chunks = list(self.twin.machine.snapshot())
        self.twin.machine = EdgeConfig()
        self.twin.machine.restore(chunks)

    def forget(self, lease: int) -> None:
        self.ends.pop(lease, None)
        self.there = {key: of for key, of in self.there.items() if of != lease or not of}

    @invariant()
    def keys_are_as_expected(self) -> None:
        assert self.store.keys() == sorted(self.there)
        assert self.store.machine.due() == min((end for _, end in self.ends.values()), default=None)
        assert list(self.store.machine.snapshot()) == list(self.twin.machine.snapshot())


TestLeasesMatchModel = pytest.mark.slow(LeasesMatchModel.TestCase)


def test_non_numeric_lease_id_is_rejected() -> None:
    with pytest.raises(CommandFailed, match="malformed: the lease is not a number from 1"):
        Store().run(packb((1, 13, "1")))
