"""Reads that run out of memory fail alone. Other calls that do, or that hang, are reported."""

from __future__ import annotations

import re
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

import paxos
from paxos import typed
from paxos.operations.stuck_commands import check_commands
from paxos.runtime.node import Node
from paxos.runtime.user_code import watchdog
from tests.waiting import HANG_GUARD_S, wait_until

pytestmark = pytest.mark.slow

faults: dict[str, Callable[[], object]] = {}


def exhaust() -> object:
    return [0] * 2**62


def visit(place: str) -> None:
    faults.get(place, int)()


@dataclass
class PlainShop:
    sold: dict[int, int] = field(default_factory=dict)
    expiry: int | None = None

    def due(self) -> int | None:
        if self.expiry:
            visit("due")
        return self.expiry

    def pass_time(self, at: paxos.Stamp) -> None:
        visit("timer")
        self.expiry = None


@dataclass
class Shop(PlainShop, typed.State):
    pass


class Sale:
    def apply(self, state: PlainShop, at: paxos.Stamp) -> int:
        visit("command")
        state.sold[len(state.sold)] = 1
        state.expiry = at.time + 1
        return len(state.sold)


@dataclass(frozen=True)
class Sell(Sale, typed.Command[PlainShop, int]):
    pass


@dataclass(frozen=True)
class Report(typed.Query[PlainShop, list[int]]):
    days: int

    def answer(self, state: PlainShop) -> list[int]:
        visit("query")
        return [sum(state.sold.values())] * self.days


@dataclass(frozen=True)
class NextReport(typed.Watch[PlainShop, list[int]]):
    days: int

    def answer(self, state: PlainShop) -> list[int] | None:
        return [sum(state.sold.values())] * self.days


@dataclass(frozen=True)
class Export(Report, background=True):
    pass


def convert(state: Shop, at: paxos.Stamp) -> Shop:
    visit("migration")
    return state


class Service:
    """One node that a test can open again, with a watchdog that polls fast."""

    def __init__(self, data: Path, ports: list[int]) -> None:
        self.data, self.ports = data, ports
        self.release = threading.Event()

    def open(self, state: type = Shop, version: int = 1) -> Any:
        classes = (state, Sell, Report, NextReport, *[Export] * (state is Shop))
        machine = typed.Machine(*classes, check_determinism=False)
        if version > 1:
            machine = typed.Machine(
                *classes, check_determinism=False, version=2, previous=machine, migrate=convert
            )
        url, http = f"tcp://127.0.0.1:{self.ports[0]}", f"127.0.0.1:{self.ports[1]}"
        return paxos.blocking.open_node(
            data=self.data, url=url, http=http, peers=[], machines={"m": machine}
        )

    def hang(self) -> None:
        self.release.wait(HANG_GUARD_S)

    def problem(self) -> str:
        checks = check_commands(1, self.data / "node-1")
        return "".join(each.text for check in checks for each in check.diagnostics)


@pytest.fixture
def service(
    tmp_path: Path, free_ports: list[int], monkeypatch: pytest.MonkeyPatch
) -> Iterator[Service]:
    monkeypatch.setattr(watchdog, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(watchdog, "LONG_WORK_HUNG_POLLS", 10**9)
    service = Service(tmp_path / "data", free_ports)
    yield service
    service.release.set()
    faults.clear()


def sell(node: Any) -> int:
    return typed.BlockingClient(node.client, "m").submit(Sell(), timeout=HANG_GUARD_S)


each_state = pytest.mark.parametrize("state", [Shop, PlainShop])
each_call = pytest.mark.parametrize(
    ("place", "name"),
    [
        ("command", "command Sell"),
        ("timer", "timer PlainShop.pass_time"),
        ("due", "timer PlainShop.due"),
    ],
)


@each_state
def test_read_or_watch_that_runs_out_of_memory_fails_alone(service: Service, state: type) -> None:
    with service.open(state) as node:
        shop = typed.BlockingClient(node.client, "m")
        reads = [
            lambda days: shop.read(Report(days)),
            lambda days: shop.read(Report(days), max_age=60),
            lambda days: shop.watch(NextReport(days)),
        ]
        if state is Shop:
            reads.append(lambda days: shop.read(Export(days)))
        for read in reads:
            sold = sell(node)
            with pytest.raises(paxos.CommandCrashed, match="MemoryError"):
                read(2**62)
            assert read(1) == [sold]


@each_call
def test_call_that_runs_out_of_memory_is_named(service: Service, place: str, name: str) -> None:
    faults[place] = exhaust
    problem = rf"the {name} in slot \d+ ran out of memory"
    with pytest.raises(MemoryError, match=problem), service.open() as node:
        with suppress(paxos.OutcomeUnknown):
            sell(node)
        wait_until(lambda: node.failure)
    assert re.match(problem, service.problem())


@each_call
def test_hung_node_fails_its_health_checks_until_the_call_returns(
    service: Service, place: str, name: str
) -> None:
    faults[place] = service.hang
    with service.open() as node, ThreadPoolExecutor() as pool:
        sale = pool.submit(sell, node)
        wait_until(lambda: not node.is_running)
        problem, failure = service.problem(), node.failure
        with socket.create_connection(("127.0.0.1", service.ports[1])) as probe:
            probe.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")
            probe.settimeout(0.1)
            with pytest.raises(TimeoutError):
                probe.recv(1)
        service.release.set()
        assert re.match(rf"the {name} in slot \d+ has not returned", problem)
        assert (failure, sale.result(), sell(node), node.is_running) == (None, 1, 2, True)
    assert not service.problem()


@pytest.mark.parametrize("max_age", [None, 60])
def test_hanging_query_is_reported_while_it_runs(service: Service, max_age: int | None) -> None:
    with service.open(PlainShop) as node, ThreadPoolExecutor() as pool:
        shop = typed.BlockingClient(node.client, "m")
        shop.read(Report(1), max_age=max_age)
        faults["query"] = service.hang
        pool.submit(shop.read, Report(1), max_age=max_age)
        wait_until(lambda: not node.is_running)
        service.release.set()
    assert "the query Report.answer" in (service.data / "node-1/events.jsonl").read_text()


@each_state
def test_replay_at_startup_names_the_command(service: Service, state: type) -> None:
    with service.open(state) as node:
        sell(node)
    faults["command"] = exhaust
    with pytest.raises(MemoryError, match=r"the command Sell in slot \d+ ran out of memory"):
        service.open(state)
    assert "ran out of memory" in service.problem()
    faults["command"] = service.hang
    with ThreadPoolExecutor() as pool:
        opening = pool.submit(service.open, state)
        wait_until(lambda: re.match(r"the command Sell in slot \d+ has not", service.problem()))
        service.release.set()
        opening.result().close()
    assert not service.problem()


@each_state
def test_rehearsal_that_runs_out_of_memory_can_be_rolled_back(
    service: Service, state: type
) -> None:
    with service.open(state) as node:
        sell(node)
    faults["migration"] = exhaust
    problem = r"the rehearsal of the migration convert in slot \d+ ran out of memory"
    with pytest.raises(MemoryError, match=problem), service.open(state, version=2) as node:
        wait_until(lambda: node.failure)
    with service.open(state) as node:
        assert sell(node) == 2


def test_long_migration_passes_the_health_check_until_its_own_limit(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    with service.open(PlainShop) as node:
        sell(node)
    faults["migration"] = service.hang
    nodes: list[Node] = []  # the migration may begin before ``open_node`` returns
    start = Node.start
    monkeypatch.setattr(Node, "start", lambda node, *args: nodes.append(node) or start(node, *args))
    with ThreadPoolExecutor() as pool:
        opening = pool.submit(service.open, PlainShop, version=2)
        wait_until(lambda: "migration convert" in service.problem())
        wait_until(lambda: nodes[0]._user_code.watchdog._polls > watchdog.HUNG_POLLS)
        assert nodes[0].is_running
        monkeypatch.setattr(watchdog, "LONG_WORK_HUNG_POLLS", 1)
        wait_until(lambda: not nodes[0].is_running)
        service.release.set()
        opening.result().close()
