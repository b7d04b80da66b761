"""A breakpoint stops once, and the time that it takes does not count."""

import asyncio
import bdb
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
import trio
import trio.testing

import paxos
from paxos import typed
from paxos.runtime.user_code import watchdog
from paxos.support import loop_clock
from tests.development.shop_source import SHOP, edit
from tests.waiting import wait_until

IN_COMMAND = ("        order = Order(", "        breakpoint()\n        order = Order(")
IN_QUERY = ("        return list(", "        breakpoint()\n        return list(")
COUNTED = ("        order = Order(", "        print('run')\n        order = Order(")


@pytest.fixture
def stops(monkeypatch):
    """The breakpoints that were hit. Each takes an hour, by the clocks of the event loop."""
    hits = []
    real = loop_clock.monotonic
    for target in (
        "paxos.support.loop_clock.monotonic",
        "paxos.support.loop_clock.RealClock.current_time",
        "paxos.client.leases.read_elapsed_s",
    ):

        def read():
            return real() + 3600 * len(hits)

        monkeypatch.setattr(target, staticmethod(read) if "RealClock" in target else read)
    monkeypatch.setattr(sys, "breakpointhook", lambda: hits.append(None))
    return hits


def check_stops(code, client, stops):
    shop = typed.BlockingClient(client, "shop")
    shop.submit(code.Restock("lamp", 1))
    with ThreadPoolExecutor(1) as pool, client.lock("door") as lock:
        waiter = pool.submit(lambda: client.lock("door", wait=600).__enter__())
        order = shop.submit(code.Buy("ann", "lamp"))
        assert len(stops) == 1
        assert shop.read(code.Orders()) == [order]
        assert len(stops) == 2
        client.config.put("tick", 1)  # a lease expires with the next batch
        assert lock.held
        assert not waiter.done()
    assert waiter.result().token


def test_node_stops_once_and_keeps_its_leases_and_waiters(project, stops):
    with project.run(*IN_COMMAND, *IN_QUERY, builtins=True) as (code, _, node):
        check_stops(code, node.client, stops)
        assert node.is_leader


def test_open_local_with_a_breakpoint_stops_once(project, stops):
    code = project.load(*IN_COMMAND, *IN_QUERY)
    with paxos.blocking.open_local({"shop": code.machine}, builtins=True) as client:
        check_stops(code, client, stops)


def test_call_in_a_trio_program_stops_once_and_does_not_time_out(project, monkeypatch):
    code, clock, stops = project.load(*IN_COMMAND, *IN_QUERY), trio.testing.MockClock(rate=1), []
    monkeypatch.setattr(sys, "breakpointhook", lambda: stops.append(clock.jump(3600)))

    async def main():
        options = {"data": project.data, "url": project.url, "dev": True}
        async with paxos.open_node(machines={"shop": code.machine}, **options) as node:
            shop = typed.Client(node.client, "shop")
            await shop.submit(code.Restock("lamp", 5))
            for _ in range(5):
                order = await shop.submit(code.Buy("ann", "lamp"))
                assert order in await shop.read(code.Orders())

    trio.run(main, clock=clock)
    assert len(stops) == 10


def test_slow_query_runs_once_and_is_no_hang(project, monkeypatch):
    monkeypatch.setattr(watchdog, "HUNG_POLLS", 1)
    health = []

    def stop():
        standby, dog = node._node._user_code._standby, node._node._user_code.watchdog
        wait_until(lambda: standby._overrun_polls > 2)
        for _ in range(3):
            dog._poll()
        health.append(node.is_running)

    monkeypatch.setattr(sys, "breakpointhook", stop)
    project.seed()
    with project.run(*IN_QUERY) as (code, shop, node):
        assert len(shop.read(code.Orders())) == len(shop.read(code.Orders())) == 1
    assert health == [True, True]


@contextmanager
def traced_by(function):
    previous = sys.gettrace()
    sys.settrace(function)
    try:
        yield
    finally:
        sys.settrace(previous)


class QuietDebugger(bdb.Bdb):
    def trace_dispatch(self, frame, event, arg):
        return None


@pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())])
@pytest.mark.parametrize(
    ("tracer", "is_once"), [(QuietDebugger().trace_dispatch, True), (lambda *_: None, False)]
)
def test_open_local_runs_a_command_once_only_under_a_debugger(
    project, capsys, run, tracer, is_once
):
    code = project.load(*COUNTED)

    async def main():
        async with paxos.open_local({"shop": code.machine}) as client:
            shop = typed.Client(client, "shop")
            await shop.submit(code.Restock("lamp", 1))
            await shop.submit(code.Buy("ann", "lamp"))

    with traced_by(tracer):
        run(main)
    runs = capsys.readouterr().out.count("run")
    assert runs == 1 if is_once else runs >= 3


@pytest.mark.slow
@pytest.mark.parametrize(("keys", "orders"), [("c\n", 1), ("q\ny\n", 0), ("os._exit(0)\n", 0)])
def test_real_pdb_stops_once_and_does_not_block_the_next_start(project, keys, orders):
    program = f"""import os{edit(SHOP, *IN_COMMAND)}
node = paxos.blocking.open_node(machines={{"shop": machine}}, dev=True)
shop = typed.BlockingClient(node.client, "shop")
shop.submit(Restock("lamp", 1))
shop.submit(Buy("ann", "lamp"))
"""
    environment = {**os.environ, "PAXOS_DATA": str(project.data), "PAXOS_URL": project.url}
    options = {"env": environment, "input": keys, "capture_output": True, "text": True}
    process = subprocess.run([sys.executable, "-c", program], check=False, **options)
    assert process.stdout.count("(Pdb)") == 1
    with project.run() as (code, shop, _):
        assert len(shop.read(code.Orders())) == orders
        assert shop.submit(code.Restock("lamp", 1)) == 2 - orders
