"""Tasks that a command enqueues, and idempotency keys."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

import paxos
from paxos import Stamp, typed
from paxos.blocking import Client
from paxos.client.sync.wrappers import SyncIterator, run_sync
from paxos.tasks import TaskLog, task
from statemachines.task_log import requests, responses
from statemachines.typed.codec.serialization import from_bytes
from statemachines.typed.requests import idempotency, outbox
from tests.statemachines.task_log.driver import Driver
from tests.waiting import HANG_GUARD_S


@task(attempts=7)
def mail(order: int) -> float:
    return time.time()  # not a finding of the determinism scan: a worker runs this


@dataclass(frozen=True)
class Address:
    street: str = ""


@task
def label(address: Address) -> None: ...


@task(after=["setup"])
def report() -> None: ...


@dataclass
class Shop(typed.State):
    orders: int = 0
    reminder: int | None = None

    def due(self) -> int | None:
        return self.reminder

    def pass_time(self, at: Stamp) -> None:
        self.reminder = None
        mail.enqueue(0)


@dataclass(frozen=True)
class Order(typed.Command[Shop, int]):
    how: str = ""
    tags: dict[str, int] = field(default_factory=dict)

    def apply(self, shop: Shop, at: Stamp) -> int:
        shop.orders += 1
        mail.options(priority=shop.orders).enqueue(shop.orders)
        match self.how:
            case "reject":
                raise paxos.CommandFailed("no")
            case "invalid state":
                shop.orders = "many"
            case "record":
                label.enqueue(Address())
            case "id":
                mail.options(id="x").enqueue(1)
            case "dependency":
                report.enqueue()
            case "argument":
                mail.enqueue("one")
            case "remind":
                shop.reminder = at.time
        return 1 if self.how == "invalid state" else shop.orders


def machine() -> typed.Machine[Shop]:
    return typed.Machine(Shop, Order)


@pytest.fixture
def client() -> Iterator[Client]:
    with paxos.blocking.open_local({"tasks": TaskLog, "shop": machine}, 1) as opened:
        yield opened


def waiting(shop: typed.Machine[Any]) -> list[int]:
    rows = from_bytes(shop.watch(outbox.watch_query(("mail",))) or b"\x90")
    return [from_bytes(entry[1])["order"] for _, _, entries in rows for entry in entries]


def apply(
    shop: typed.Machine[Any], order: Order, key: str = "", at: int = 1, caller: str = ""
) -> int:
    command, stamp = typed.request_bytes(order), Stamp(1, 0, at)
    stamp.caller = caller
    wrap = idempotency.make_key_wrapper(order, key, 1) if key else bytes
    return from_bytes(shop.apply(wrap(command), stamp))


def test_only_committed_commands_and_timers_create_tasks(client: Client) -> None:
    shop = typed.BlockingClient(client, "shop")
    assert shop.submit(Order()) == 1
    for how, text in [
        ("reject", "no"),
        ("invalid state", "Shop.orders"),
        ("record", "pass its ID"),
        ("id", "needs client.tasks.submit"),
        ("dependency", "option after needs client.tasks.submit"),
        ("argument", "not int"),
    ]:
        with pytest.raises(paxos.CommandFailed, match=text):
            shop.submit(Order(how))
    log = client.tasks._wrapped.log
    with client.tasks.worker(mail), client.tasks.worker(mail):
        assert shop.submit(Order("remind")) == 2
        done = (c for c in SyncIterator(log.watch(after=0)) if getattr(c, "state", 0) == 5)
        assert len({next(done).id for _ in range(3)}) == 3
    specs = [each.spec for each in run_sync(log.page()).tasks]
    assert [(each.priority, each.attempts) for each in specs] == [(1, 7), (2, 7), (0, 7)]


def test_enqueue_outside_a_command_names_the_alternative() -> None:
    with pytest.raises(typed.StateError, match=r"client\.tasks\.submit.*feature level 9"):
        mail.enqueue(1)


def test_submission_to_a_cluster_without_a_task_log_names_the_fix() -> None:
    with (
        paxos.blocking.open_local({"shop": machine}, 1) as client,
        pytest.raises(paxos.CommandFailed, match="builtins=True"),
    ):
        client.tasks.submit(mail, 1)


def test_scan_still_reports_a_task_that_a_command_calls_directly() -> None:
    @dataclass(frozen=True)
    class Call(typed.Command[Shop, float]):
        def apply(self, shop: Shop, at: Stamp) -> float:
            return mail(1)

    with pytest.warns(RuntimeWarning, match=r"mail\(\.\.\.\) runs the task.*mail\.enqueue"):
        typed.Machine(Shop, Call)


def test_full_outbox_rejects_the_whole_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outbox, "KIND_BYTES_MAX", 600)
    shop = machine()
    assert [apply(shop, Order()) for _ in range(2)] == [1, 2]
    with pytest.raises(paxos.CommandFailed, match="start a worker"):
        apply(shop, Order())
    shop.apply(outbox.removal_command("mail", 1), Stamp(1, 0, 1))
    assert (apply(shop, Order()), waiting(shop)) == (3, [2, 3])


def test_outbox_and_keys_survive_a_snapshot_and_a_migration() -> None:
    def upgraded() -> typed.Machine[Shop]:
        new = typed.Machine(Shop, Order, version=2, previous=machine(), migrate=lambda s, at: s)
        new._store = old._store
        new._switch_version(1)
        return new

    old = machine()
    apply(old, Order(), "k")
    chunks = old.snapshot()
    apply(old, Order(), "later")
    shop = upgraded()
    shop.restore(chunks)
    shop.migrate(Stamp(2, 0, 1).at_version(2))
    assert (apply(shop, Order(), "k"), waiting(shop)) == (1, [1])
    assert list(shop._fork().snapshot()) == list(shop.snapshot())
    shop.restore(machine().snapshot())
    assert (waiting(shop), apply(shop, Order(), "later")) == ([], 1)


def test_idle_relays_are_not_polled_until_a_task_is_enqueued() -> None:
    shop, query = machine(), outbox.watch_query(("mail",))
    assert shop.watch(query) is None
    shop.stirred_queries()
    assert not list(shop.stirred_queries())
    apply(shop, Order())
    assert list(shop.stirred_queries()) == [query]


def test_relay_creates_each_number_once_even_if_its_id_is_taken() -> None:
    log = Driver(lead=0, feature=9)
    log.task("t1", "other")
    tasks = {number: requests.task_spec(f"t{number}", "mail") for number in (1, 2, 3)}
    for numbers, count in [((1, 2), 2), ((2, 3), 1), ((1,), 0), ((3,), 0)]:
        command = requests.relay_command("shop", {n: tasks[n] for n in numbers})
        assert responses.decode_relay(log.apply(command)) == count
        log = log.restored()
    assert len(log.ids(kind="mail")) == 3


def test_kind_stays_with_one_task_log_until_its_tasks_are_relayed() -> None:
    def assign(number: int, task_log: str) -> str | None:
        shop.restore(shop.snapshot())
        command = outbox.assignment_command("mail", number, task_log)
        return from_bytes(shop.apply(command, Stamp(1, 0, 1)))

    shop = machine()
    for _ in range(2):
        apply(shop, Order())
    assert [assign(1, "a"), assign(1, "b")] == ["a", "a"]
    shop.apply(outbox.removal_command("mail", 1), Stamp(1, 0, 1))
    assert assign(2, "b") == "a"
    shop.apply(outbox.removal_command("mail", 2), Stamp(1, 0, 1))
    apply(shop, Order())
    assert [assign(2, "b"), assign(3, "b")] == [None, "b"]


def test_key_returns_the_first_result_and_refuses_another_command(client: Client) -> None:
    shop = typed.BlockingClient(client, "shop")
    with pytest.raises(paxos.CommandFailed, match="no"):
        shop.submit(Order("reject"), key="k")
    assert shop.submit(Order(tags={"a": 1, "b": 2}), key="k") == 1
    assert shop.submit(Order()) == 2
    assert typed.BlockingClient(client, "shop").submit(Order(tags={"b": 2, "a": 1}), key="k") == 1
    with pytest.raises(typed.KeyReused, match="default_factory"):
        shop.submit(Order(tags={"a": 2, "b": 1}), key="k")
    for options in ({"key": ""}, {"key": 7}, {"key": "k", "key_ttl": 0}):
        with pytest.raises(ValueError, match="must be"):
            shop.submit(Order(), **options)


def test_key_belongs_to_its_caller_and_expires() -> None:
    shop = machine()
    assert [apply(shop, Order(), "k", 1, caller) for caller in ("ann", "bob", "ann")] == [1, 2, 1]
    assert [apply(shop, Order(), "k", at, "ann") for at in (1_000_000, 1_000_001)] == [1, 3]


def test_key_neither_hides_a_commands_permissions_nor_wraps_a_removal() -> None:
    @dataclass(frozen=True)
    class Reset(typed.Command[Shop, None]):
        def needs(self, shop: Shop) -> Any:
            return paxos.RequiredPermission("administer")

        def apply(self, shop: Shop, at: Stamp) -> None: ...

    shop, wrap = typed.Machine(Shop, Reset), idempotency.make_key_wrapper(Reset(), "k", 1)
    removal = outbox.removal_command("mail", 1)
    assert [each.right for each in shop.command_needs(wrap(typed.request_bytes(Reset())))] == [
        "administer"
    ]
    for command in (removal, outbox.assignment_command("mail", 1, "tasks")):
        assert [each.right for each in shop.command_needs(command)] == ["claim"]
        with pytest.raises(paxos.CommandFailed):
            shop.apply(wrap(command), Stamp(1, 0, 1))


@pytest.mark.parametrize("method", ["delay", "call"])
def test_scan_advises_enqueue_for_another_method_of_a_task(method: str) -> None:
    @dataclass(frozen=True)
    class Submit(typed.Command[Shop, None]):
        apply = {
            "delay": lambda self, shop, at: mail.delay(1),
            "call": lambda self, shop, at: mail.call(1),
        }[method]

    with pytest.warns(RuntimeWarning, match=r"use mail\.enqueue"):
        assert len(typed.Machine(Shop, Submit).nondeterminism) == 1


def test_status_reports_the_tasks_in_an_outbox(client: Client) -> None:
    assert [each["enqueued"] for each in client.status().values()] == [{}]
    for _ in range(2):
        typed.BlockingClient(client, "shop").submit(Order())
    (backlog,) = (each["enqueued"]["shop"]["mail"] for each in client.status().values())
    assert backlog["tasks"] == 2
    assert 0 <= backlog["oldest_s"] < HANG_GUARD_S
