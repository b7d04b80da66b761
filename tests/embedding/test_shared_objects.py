"""Slow queries on a real node: only one that shares nothing moves to a thread."""

from __future__ import annotations

import logging
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import pytest
from structlog.testing import capture_logs

import paxos
from paxos import typed
from paxos.testing.processes import free_base_port
from tests.waiting import HANG_GUARD_S, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.gate]

RECORDS = 100_000
LOCK = threading.Lock()
RUNS = []
log = logging.getLogger(__name__)
keeps_scanning = False


@dataclass
class Order:
    cents: int


@dataclass
class Shop(typed.State):
    orders: dict[int, Order] = field(default_factory=dict)


@dataclass(frozen=True)
class Buy(typed.Command[Shop, int]):
    count: int

    def apply(self, shop, at):
        with LOCK:
            for _ in range(self.count):
                shop.orders[len(shop.orders)] = Order(1)
        return len(shop.orders)


@dataclass(frozen=True)
class Revenue(typed.Query[Shop, int]):
    def answer(self, shop):
        log.warning("scanning")
        while True:
            total = sum(each.cents for each in shop.orders.values())
            if not keeps_scanning:
                return total


@dataclass(frozen=True)
class LockedRevenue(typed.Query[Shop, int]):
    def answer(self, shop):
        LOCK.acquire()  # any exception would leak it
        RUNS.append(threading.current_thread().name)
        total, deadline = 0, time.thread_time() + 0.3
        while time.thread_time() < deadline:
            total = sum(each.cents for each in shop.orders.values())
        LOCK.release()
        return total


def open_shop(directory):
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    machines = {"shop": lambda: typed.Machine(Shop, Buy, Revenue, LockedRevenue)}
    return paxos.blocking.open_node(data=directory, url=url, machines=machines)


def test_writes_continue_beside_an_undeclared_scan(tmp_path, monkeypatch, caplog):
    """The scan ends only after the write, so this fails if it runs in the event loop."""
    with open_shop(tmp_path) as node, ThreadPoolExecutor(1) as pool:
        shop = typed.BlockingClient(node.client, "shop")
        shop.submit(Buy(RECORDS), timeout=HANG_GUARD_S)
        with monkeypatch.context() as patch:
            patch.setitem(globals(), "keeps_scanning", True)
            revenue = pool.submit(shop.read, Revenue(), timeout=HANG_GUARD_S)
            wait_until(lambda: any(each.threadName == "paxos job" for each in caplog.records))
            assert shop.submit(Buy(1), timeout=HANG_GUARD_S) == RECORDS + 1
        assert revenue.result() == RECORDS
        assert node.status()["inline_calls"] == []


def test_query_with_a_lock_runs_once_and_is_named_by_the_log_and_doctor(tmp_path):
    RUNS.clear()
    with capture_logs() as events, open_shop(tmp_path) as node:
        shop = typed.BlockingClient(node.client, "shop")
        for total in (100, 200):
            shop.submit(Buy(100), timeout=HANG_GUARD_S)
            assert shop.read(LockedRevenue(), timeout=HANG_GUARD_S) == total
        command = [sys.executable, "-m", "paxos.cli", "doctor", "--endpoints", node.url]
        doctor = subprocess.run(command, capture_output=True, text=True, check=False)
    assert len(RUNS) == 2
    assert "paxos job" not in RUNS
    (event,) = [each for each in events if each["event"] == "slow call delays writes"]
    for text in (str(event), " ".join(doctor.stdout.split())):
        assert "LOCK in LockedRevenue.answer" in text
        assert "class LockedRevenue(..., background=True)" in text
