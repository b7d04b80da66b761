"""The change feed between one consumer and replicas without a node."""

from __future__ import annotations

import enum
import random
from dataclasses import dataclass, field
from datetime import date

import pydantic
import pytest

import paxos
from jepsen_like.node_sim.feed import shop
from jepsen_like.node_sim.feed.consumer import tables_of
from jepsen_like.node_sim.feed.shop import BLOCK, DELETE, FAIL, PUT, Order, Order2, Step
from paxos import typed
from paxos.core.state_machine import RetryLater
from statemachines.common.requests import AnswerInvalid
from statemachines.typed.changes import FeedReader
from statemachines.typed.feed import buffer, pages, server
from statemachines.typed.feed.protocol import FEED_REQUEST
from statemachines.typed.store import recorder
from statemachines.typed.values.encoding import to_bytes
from tests.statemachines.typed.feed.replicas import Consumer, Replica


def only(*fields, feed_bytes=1 << 20):
    return typed.Machine(shop.Shop, Step, feed=fields, feed_bytes=feed_bytes)


def following(replica, machine=None):
    consumer = Consumer(machine)
    consumer.catch_up(replica)
    return consumer


def test_consumer_gets_a_copy_and_then_each_change_with_its_commit():
    replica, consumer = Replica(), Consumer(fields=["orders"])
    replica.apply(Step(PUT, (1,)))
    assert consumer.catch_up(replica) == [("reset", "orders", None), ("copy", "orders", 1)]
    replica.apply(Step(PUT, (2, 3)), Step(FAIL, (4,)), Step(DELETE, (1, 9)), seconds=1)
    batch = consumer.step(replica)
    assert batch.changes == batch.of(lambda state: state.orders)
    assert batch.changes == [
        ("put", "orders", 2, Order(2), 1, (3, 0), 1_000_000),
        ("put", "orders", 3, Order(2), 1, (3, 0), 1_000_000),
        ("delete", "orders", 1, None, 1, (3, 1), 1_000_000),
    ]
    assert (batch.slot, batch.is_complete) == (3, True)
    with pytest.raises(paxos.RequestInvalid, match="'steps' is not a field of this feed"):
        batch.of(lambda state: state.steps)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_interleaved_copies_from_several_replicas_equal_the_state(seed, monkeypatch):
    monkeypatch.setattr(server, "PAGE_BYTES_MAX", 40)  # also the number of keys in a window
    rng, replicas = random.Random(seed), [Replica(), Replica()]
    consumers, compared = [Consumer() for _ in range(3)], 0
    for step in range(400):
        action = rng.choice((PUT, DELETE, DELETE, DELETE, shop.MOVE, shop.APPEND, BLOCK, FAIL))
        command = Step(shop.REVERSE if step % 97 == 96 else action, (*rng.sample(range(200), 3),))
        for each in replicas if step % 3 == 0 else ():
            each.apply(command if step else Step(PUT, tuple(range(200))))
        consumer, replica = rng.choice(consumers), rng.choice(replicas)
        batch = consumer.step(replica)
        if batch.is_complete and not consumer.catch_up(replica):
            assert consumer.tables == tables_of(replica.machine.state)
            consumer.cursor, compared = None, compared + 1
    assert compared


def test_copy_seeks_once_for_many_pages(monkeypatch):
    seeks, open_window = [], pages.PageReader._open_window
    monkeypatch.setattr(
        pages.PageReader, "_open_window", lambda *a: seeks.append(a[-1]) or open_window(*a)
    )
    replica = Replica(only("orders", feed_bytes=32 * 400))
    replica.apply(Step(PUT, tuple(range(1000))))
    assert len(Consumer(only("orders")).catch_up(replica)) == 1 + 1000
    assert seeks == [1000, 600, 200]


class Color(enum.IntEnum):
    RED = 7


class Point(pydantic.BaseModel, frozen=True):
    x: int


@dataclass
class Mixed(typed.State):
    by_color: dict[Color, Point] = field(default_factory=dict)
    by_pair: dict[tuple[str, date], set[int]] = field(default_factory=dict)
    points: list[Point] = field(default_factory=list)
    blobs: dict[int, bytes] = field(default_factory=dict)
    next_id: int = 0

    def skip_numbers(self, least: int) -> None:
        self.next_id = least


@dataclass(frozen=True)
class Fill(typed.Command[Mixed, None]):
    blob_bytes: int = 0

    def apply(self, state: Mixed, at: paxos.Stamp) -> None:
        state.by_color[Color.RED] = Point(x=1)
        state.by_pair["a", date(2030, 1, 2)] = {3}
        state.points.append(Point(x=2))
        state.blobs[len(state.blobs)] = bytes(self.blob_bytes)


def mixed(*fields, **options):
    return typed.Machine(Mixed, Fill, feed=fields, **options)


def test_keys_and_values_arrive_in_their_classes_in_changes_and_in_a_copy():
    fields = "by_color", "by_pair", "points"
    replica = Replica(mixed(*fields))
    early = following(replica, mixed(*fields))
    replica.apply(Fill())
    early.catch_up(replica)
    for consumer in early, following(replica, mixed(*fields)):
        assert consumer.tables == {
            "by_color": {Color.RED: Point(x=1)},
            "by_pair": {("a", date(2030, 1, 2)): {3}},
            "points": {None: [Point(x=2)]},
        }
        assert type(*consumer.tables["by_color"]) is Color


def test_record_above_the_frame_and_buffer_sizes_arrives_in_parts():
    replica = Replica(mixed("blobs", feed_bytes=4096))
    early = following(replica, mixed("blobs"))
    for size in 1, 9 << 20, 1:
        replica.apply(Fill(size))
    early.catch_up(replica)
    for consumer in early, following(replica, mixed("blobs")):
        assert {key: len(blob) for key, blob in consumer.tables["blobs"].items()} == {
            0: 1,
            1: 9 << 20,
            2: 1,
        }


def test_failover_between_the_parts_of_a_response_starts_it_again():
    first = Replica(mixed("blobs"))
    first.apply(Fill(2 * server.PART_BYTES))
    reader, second = FeedReader("shop", mixed("blobs"), None, None), first.restored(mixed("blobs"))
    assert reader.take(first.machine.query(reader.request())) is None
    responses = (reader.take(second.machine.query(reader.request())) for _ in range(9))
    batch = next(filter(None, responses))
    assert batch.changes[-1].value == bytes(2 * server.PART_BYTES)


def test_migration_yields_old_changes_then_a_reset_and_a_later_version_needs_no_copy():
    replica, consumer = Replica(), Consumer(fields=["orders"])
    consumer.catch_up(replica)
    replica.apply(Step(PUT, (1,)))
    replica.switch(2)
    replica.apply(Step(PUT, (2,)))
    assert [(c.kind, c.value, c.version) for c in consumer.step(replica).changes] == [
        ("put", Order(1), 1),
        ("reset", None, 2),
        ("put", Order2(2), 2),
    ]
    consumer.catch_up(replica)
    assert consumer.tables["orders"] == {1: Order2(100), 2: Order2(2)}
    replica.switch(3)
    replica.apply(Step(DELETE, (1,)))
    assert [(c.kind, c.version) for c in consumer.step(replica).changes] == [("delete", 3)]


def test_new_state_schema_without_a_migration_resets():
    @dataclass
    class Wider(shop.Shop):
        limit: int = 5

    @dataclass(frozen=True)
    class Noop(typed.Command[Wider, None], name="Step"):
        action: int
        keys: tuple[int, ...]

        def apply(self, state: Wider, at: paxos.Stamp) -> None: ...

    def machine():
        return typed.Machine(Wider, Noop, version=2, previous=only(), feed=["limit"])

    replica = Replica(machine())
    consumer = following(replica, machine())
    assert consumer.tables == {"limit": {}}
    replica.switch(2)
    replica.apply()
    consumer.catch_up(replica)
    assert consumer.tables == {"limit": {None: 5}}


def test_consumer_without_the_version_is_told_to_deploy_and_keeps_its_place():
    replica = Replica()
    consumer = following(replica, only("orders"))
    replica.switch(2)
    replica.apply()
    with pytest.raises(AnswerInvalid, match="deploy consumers before replicas"):
        consumer.step(replica)
    consumer.machine = shop.make_machine(2, 1 << 20)
    assert ("reset", "orders", None) in consumer.catch_up(replica)


def test_overflow_raises_cursor_lost_and_the_buffer_stays_within_its_limit():
    replica = Replica(only("orders", feed_bytes=2048))
    consumer = following(replica, only("orders"))
    for key in range(20):
        replica.apply(Step(PUT, (key,)), seconds=1)
    usage = replica.machine._feed_usage(replica.time)
    assert 1024 < usage.bytes <= usage.bytes_max == 2048
    assert usage.seconds == usage.bytes // buffer.ENTRY_OVERHEAD_BYTES  # one small slot per second
    with pytest.raises(typed.CursorLost, match="only the changes after slot"):
        consumer.step(replica)


def test_cursor_of_another_history_is_lost_even_at_the_same_slot():
    first, second = Replica(), Replica()
    first.apply(Step(PUT, (1,)))
    second.apply(Step(PUT, (2,)))
    with pytest.raises(typed.CursorLost, match="other results"):
        following(first).step(second)


def test_cursor_of_a_new_cluster_with_another_initial_state_is_lost():
    first, second = Replica(), Replica(cluster="b", version=2)
    assert first.digest == second.digest
    with pytest.raises(typed.CursorLost, match="belongs to cluster a"):
        following(first).step(second)


def test_consumer_waits_until_the_first_batch_starts_the_feed():
    machine = only("orders")
    reader = FeedReader("shop", machine, None, None)
    assert reader.take(machine.query(reader.request())) is None
    assert reader.can_wait
    assert machine.watch(reader.request()) is None
    assert reader.take(Replica(machine).machine.watch(reader.request())).is_complete


def test_watch_waits_for_a_change_and_a_lagging_replica_does_not_lose_the_cursor():
    ahead, behind = Replica(), Replica()
    ahead.apply(Step(PUT, (1,)))
    reader = FeedReader("shop", only("orders"), None, None)
    assert reader.take(ahead.machine.query(reader.request())).is_complete
    assert reader.can_wait
    assert ahead.machine.watch(reader.request()) is None
    assert reader.take(behind.machine.watch(reader.request())) is None
    assert not reader.can_wait


@pytest.mark.parametrize("fields", [(), ("blocked",)])
def test_watch_at_a_replica_without_the_field_becomes_a_read(fields):
    """A client retries a refused linearizable read, but not a refused watch."""
    deployed, outdated = Replica(only("orders")), Replica(only(*fields))
    reader = FeedReader("shop", only("orders"), None, None)
    assert reader.take(deployed.machine.query(reader.request())).is_complete
    assert reader.take(outdated.machine.watch(reader.request())) is None
    assert not reader.can_wait
    with pytest.raises(RetryLater, match="no change feed"):
        outdated.machine.query(reader.request())


def test_snapshot_keeps_the_buffer_outside_the_compared_state():
    replica = Replica()
    consumer = following(replica)
    replica.apply(Step(BLOCK, (1,)))
    without_feed = replica.restored(shop.make_machine(3, None))
    assert without_feed.snapshot() == list(replica.machine.snapshot())
    assert ("put", "blocked", "t1") in consumer.catch_up(replica.restored())


def test_unreadable_buffer_is_dropped_and_the_state_opens(caplog):
    replica = Replica()
    consumer = following(replica)
    replica.apply(Step(PUT, (1,)))
    *chunks, last = replica.snapshot()
    restored = replica.restored(chunks=[*chunks, last[:-1]])
    assert "dropped its buffer" in caplog.text
    assert restored.machine.state.steps == 1
    with pytest.raises(typed.CursorLost):
        consumer.step(restored)


@pytest.mark.parametrize("error", [MemoryError, RecursionError])
@pytest.mark.parametrize(
    ("module", "name", "command"),
    [
        (recorder.Recorder, "_add_items", Step(PUT, (1,))),
        (recorder, "find_removed_keys", Step(shop.REVERSE, ())),
        (server, "to_bytes", Step(PUT, (1,))),
    ],
)
def test_error_while_recording_drops_the_buffer_and_not_the_command(
    monkeypatch, caplog, module, name, command, error
):
    def fail(*_):
        raise error

    replica, healthy = Replica(), Replica()
    consumer = following(replica)
    healthy.apply(command)
    with monkeypatch.context() as patch:
        patch.setattr(module, name, fail)
        replica.apply(command)
    assert (replica.digest, replica.machine.state.steps) == (healthy.digest, 1)
    assert error.__name__ in caplog.text
    with pytest.raises(typed.CursorLost):
        consumer.step(replica)
    consumer = following(replica)
    replica.apply(Step(PUT, (2,)))
    consumer.catch_up(replica)
    assert consumer.tables == tables_of(replica.machine.state)


def test_assigning_the_state_loses_the_cursor():
    replica = Replica()
    consumer = following(replica)
    replica.machine.state = shop.Shop(steps=9)
    replica.apply()
    with pytest.raises(typed.CursorLost):
        consumer.step(replica)


def test_purge_erases_snapshots_at_once_and_memory_after_the_grace_period():
    replica = Replica()
    active, late = following(replica), following(replica)
    replica.apply(Step(BLOCK, (7,)))
    replica.apply(Step(shop.UNBLOCK, (7,)))
    assert b"t7" in b"".join(replica.snapshot())
    replica.machine._paxos_purge()
    replica.apply()
    assert b"t7" not in b"".join(replica.snapshot())
    assert ("put", "blocked", "t7") in active.catch_up(replica)
    assert active.catch_up(replica.restored()) == []
    replica.apply(seconds=buffer.PURGE_GRACE_US // 1_000_000)
    assert active.catch_up(replica) == []
    with pytest.raises(typed.CursorLost):
        late.step(replica)


def test_added_field_is_copied_alone():
    replica = Replica(only("orders"))
    replica.apply(Step(BLOCK, (1,)))
    consumer = following(replica, only("orders"))
    replica.apply(Step(PUT, (1,)), Step(BLOCK, (2,)))
    replica.apply(Step(BLOCK, (3,)))
    replica, consumer.machine = (
        replica.restored(only("orders", "blocked")),
        only("orders", "blocked"),
    )
    assert sorted(consumer.catch_up(replica)) == [
        *(("copy", "blocked", key) for key in ("t1", "t2", "t3")),
        ("put", "orders", 1),
        ("reset", "blocked", None),
    ]
    assert consumer.catch_up(replica) == []


def test_field_that_was_not_recorded_for_a_while_loses_the_cursor():
    replica = Replica(only("orders", "blocked"))
    consumer = following(replica, only("orders", "blocked"))
    replica = replica.restored(only("orders"))
    with pytest.raises(RetryLater, match="no change feed of the field 'blocked'"):
        consumer.step(replica)
    replica.apply(Step(BLOCK, (1,)))
    with pytest.raises(typed.CursorLost, match="'blocked' is in the feed only since slot 2"):
        consumer.step(replica.restored(only("orders", "blocked")))


def test_added_field_gets_no_change_from_before_a_gap_in_its_recording():
    replica = Replica(only("orders", "blocked"))
    consumer = following(replica, only("orders"))
    replica.apply(Step(BLOCK, (1, 2)))
    replica = replica.restored(only("orders"))
    replica.apply(Step(shop.UNBLOCK, (1,)))
    consumer.machine = only("orders", "blocked")
    consumer.catch_up(replica.restored(only("orders", "blocked")))
    assert list(consumer.tables["blocked"]) == ["t2"]


def test_failover_before_the_first_page_of_an_added_field_keeps_no_deleted_item(monkeypatch):
    monkeypatch.setattr(server, "PAGE_BYTES_MAX", 1)  # one slot in each response
    first, second = Replica(only("orders", "blocked")), Replica(only("orders"))
    consumer = following(first, only("orders"))
    for command in Step(BLOCK, (1, 2)), Step(shop.UNBLOCK, (1,)):
        for each in first, second:
            each.apply(command, Step(PUT, (each.slot,)))
    consumer.machine = only("orders", "blocked")
    consumer.step(first)
    assert list(consumer.tables["blocked"]) == ["t1", "t2"]
    consumer.catch_up(second.restored(only("orders", "blocked")))
    assert list(consumer.tables["blocked"]) == ["t2"]


def test_failover_keeps_the_cursor_of_a_feed_that_the_replicas_turned_on_at_different_slots():
    old = Replica(only())
    old.apply(Step(PUT, (1,)))
    first = old.restored(only("orders"))
    first.apply()
    second = first.restored(only("orders"), chunks=first.snapshot(has_feed=False))
    for each in first, second:
        each.apply()
    consumer = following(first, only("orders"))
    assert consumer.catch_up(second) == []
    for each in first, second:
        each.apply(seconds=buffer.MARK_INTERVAL_US // 1_000_000)
    consumer.catch_up(first)
    assert consumer.catch_up(second.restored(only("orders"))) == []


@pytest.mark.parametrize("has_buffer", [True, False])
def test_restore_never_hides_what_skip_numbers_has_changed(has_buffer):
    old = Replica(mixed("next_id", "points"))
    old.apply(Fill())
    consumer = following(old, mixed("next_id", "points"))
    old.machine.skip_numbers(1000)
    new = old.restored(mixed("next_id", "points"), "b", old.snapshot(has_buffer))
    new.apply()
    if has_buffer:
        assert consumer.catch_up(new) == [("put", "next_id", None)]
    else:
        with pytest.raises(typed.CursorLost, match="belongs to cluster a"):
            consumer.step(new)


def test_malformed_or_foreign_cursor_is_refused_before_any_request():
    cursor = following(Replica()).cursor
    other = "B" if cursor[20] == "A" else "A"
    for text in "", "é", "17", cursor[:-8], cursor + "AAAA", cursor[:20] + other + cursor[21:]:
        with pytest.raises(paxos.RequestInvalid, match="malformed cursor"):
            typed.Client(None, "shop").changes(only("orders"), after=text)
    with pytest.raises(TypeError, match="after= takes the cursor"):
        typed.Client(None, "shop").changes(only("orders"), after=17)
    with pytest.raises(paxos.RequestInvalid, match="belongs to the state machine 'shop'"):
        typed.BlockingClient(None, "bank").changes(only("orders"), after=cursor)


@pytest.mark.parametrize(
    ("make", "fields", "error", "text"),
    [
        (lambda: only("orders"), ["steps"], paxos.RequestInvalid, "'steps' is not .* has: orders"),
        (lambda: only("orders"), "orders", TypeError, "fields= takes a list"),
        (only, None, paxos.RequestInvalid, "has no change feed"),
        (lambda: only, None, TypeError, "call it"),
        (lambda: only("order"), None, TypeError, "'order' is not a field of Shop, which has"),
        (lambda: typed.Machine(Mixed, feed="points"), None, TypeError, "feed= takes a list"),
        (lambda: only("orders", feed_bytes=1), None, TypeError, "at least 1024"),
    ],
)
def test_invalid_argument_names_the_fix(make, fields, error, text):
    with pytest.raises(error, match=text):
        typed.Client(None, "shop").changes(make(), fields=fields)


@pytest.mark.parametrize(
    "plain", [None, (), (1,), (1, "", None, ()), (1, "", None, (("orders", -1, 0),)), (2, b"", -1)]
)
def test_malformed_request_fails(plain):
    with pytest.raises(paxos.CommandFailed, match="malformed request of a change feed"):
        Replica().machine.query(to_bytes((FEED_REQUEST, plain)))
