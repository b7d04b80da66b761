"""Function processes: their modules, their faults, and what they may not do."""

import asyncio
import itertools
import math
import re
import socket
import subprocess
import sys
import threading
import time

import anyio
import pytest
import trio

import paxos
import transports
from jepsen_like.harness import ClusterTestWarning, InsufficientCoverage, app_test
from jepsen_like.harness.apps import shrinking, watchdog
from jepsen_like.harness.apps.plan import FAULTS, Workload, decode_token, draw_plan, encode_token
from jepsen_like.harness.cluster_warnings import defer_warnings
from paxos.net.poller import Poller
from tests.jepsen_like.harness.apps.programs import bank
from tests.jepsen_like.harness.apps.support import report_of, run

CACHE = []
each_backend = pytest.mark.parametrize("backend", ["asyncio", "trio"])
slow = pytest.mark.slow


async def write(value=1):
    async with paxos.open_client() as client:
        await client.config.put("key", value)


class Service:
    async def run(self):
        await write()


@slow
@each_backend
def test_each_process_and_run_has_its_own_globals_but_shares_local_variables(backend):
    async def scenario(world):
        calls = 0

        async def fill(names):
            nonlocal calls
            from tests.jepsen_like.harness.apps.programs import bank as imported_later

            await write()
            calls += 1
            names.append(world.process_name)
            CACHE.append(bank.Bank)
            assert imported_later is bank is sys.modules[bank.__name__]
            return CACHE

        names = []
        first, second = await world.start(fill, names, instances=2)
        assert len(first) == len(second) == 1 and first != second
        assert (calls, sorted(names)) == (2, ["fill-1", "fill-2"])

    run(scenario, machines={}, backend=backend, examples=2)
    assert CACHE == [] and sys.modules[bank.__name__] is bank


@slow
def test_shared_module_is_imported_once():
    async def scenario(world):
        async def read():
            await write()
            return bank.Bank

        classes.extend(await world.start(read, instances=2))

    classes = []
    run(scenario, machines={}, shared_modules=[bank.__name__])
    assert classes == [bank.Bank] * 2


@slow
def test_observing_through_a_global_is_a_warning():
    async def scenario(world):
        async def fill():
            await write()
            CACHE.append(1)

        await world.start(fill, instances=2)
        assert len(set(CACHE)) == len(CACHE)

    with pytest.warns(ClusterTestWarning, match="CACHE stayed empty"), defer_warnings():
        run(scenario, machines={})


@slow
@pytest.mark.parametrize("kind", ["Lock", "Service", "method"])
def test_one_lock_or_service_object_for_two_processes_is_a_warning(kind):
    async def scenario(world):
        shared = asyncio.Lock() if kind == "Lock" else Service()
        function = shared.run if kind == "method" else lambda: write(str(type(shared)))
        await world.start(function, instances=2)

    with pytest.warns(ClusterTestWarning, match="share one (Lock|Service)"), defer_warnings():
        run(scenario, machines={})


@slow
@each_backend
def test_killed_process_starts_again_and_sends_nothing_more(backend):
    lives = []

    async def scenario(world):
        async def work():
            lives.append(life := ["started"])
            async with paxos.open_client() as client:
                try:
                    for number in range(5):
                        await client.config.put("key", number)
                finally:
                    life.append("finally")
                    with anyio.move_on_after(5, shield=True):
                        await client.config.put("key", "cleaned up")
                        life.append("sent")

        async with world.faults():
            await world.start(work)
        results.extend(map(tuple, lives))
        lives.clear()

    results = []
    run(scenario, machines={}, backend=backend, faults=["kill"], examples=6)
    killed = ("started",) if backend == "asyncio" else ("started", "finally")
    assert killed in results and results.count(("started", "finally", "sent")) == 6


def start_thread():
    threading.Thread(target=print).start()


def connect():
    with socket.socket() as sock:
        sock.connect(("127.0.0.1", 9))


def open_blocking_client():
    paxos.blocking.open_client()


def sleep():
    time.sleep(0.001)


def wait():
    threading.Event().wait(1)


def run_program():
    subprocess.run(["true"])


@slow
@each_backend
@pytest.mark.parametrize(
    ("function", "alternative"),
    [
        (start_thread, "async task"),
        (connect, "fake"),
        (open_blocking_client, "paxos.open_client"),
        (sleep, "async"),
        (wait, "await"),
        (run_program, "fake"),
    ],
)
def test_what_a_seed_cannot_reproduce_fails_with_its_line(function, alternative, backend):
    async def scenario(world):
        async def work():
            try:
                await anyio.to_thread.run_sync(function)
            except Exception:  # noqa: BLE001 - hiding the error must not help
                pass

        await world.start(work)

    report = report_of(scenario, backend=backend)
    assert alternative in report.partition("which a simulation cannot run")[2].partition("\n")[0]
    assert re.search(rf'test_processes.py", line \d+, in {function.__name__}\n', report)


@slow
@each_backend
def test_socket_in_a_task_of_a_library_names_the_line_that_waits(backend):
    async def scenario(world):
        await anyio.connect_tcp("127.0.0.1", 9)

    report = report_of(scenario, backend=backend)
    assert "a real socket" in report and "await anyio.connect_tcp(" in report


@slow
@each_backend
def test_busy_loop_lets_time_pass_and_a_hang_shows_where(backend):
    async def scenario(world):
        while time.monotonic() < 2:
            await anyio.lowlevel.checkpoint()
        await anyio.sleep_forever()

    report = report_of(scenario, backend=backend, timeout=30)
    assert "within 30 s" in report and "await anyio.sleep_forever()" in report


@slow
@pytest.mark.parametrize(
    ("backend", "sleep"), [("asyncio", trio.sleep), ("trio", asyncio.sleep)], ids=["aio", "trio"]
)
def test_wrong_backend_is_named(backend, sleep):
    async def scenario(world):
        await sleep(1)

    assert "pass backend=" in report_of(scenario, backend=backend)


@slow
def test_client_without_any_node_says_how_to_get_one():
    async def scenario(world):
        await write()

    assert "machines={}" in report_of(scenario)


@slow
def test_workload_outside_the_block_of_faults_is_no_pass():
    async def forgets_the_block(world):
        await write()

    async def does_not_wait(world):
        async with world.faults():
            world.start(write)

    async def does_nothing(world):
        pass

    for scenario in (forgets_the_block, does_not_wait):
        with pytest.raises(InsufficientCoverage, match=r"world.faults\(\)"):
            run(scenario, machines={}, faults=FAULTS, examples=2)
    with pytest.raises(InsufficientCoverage, match="no process sent"):
        run(does_nothing)


@slow
def test_run_that_does_not_repeat_is_reported():
    counter = itertools.count()

    async def scenario(world):
        await anyio.sleep(next(counter))
        await write()
        raise ValueError("wrong")

    assert "The replay differs" in report_of(scenario, machines={})


@slow
def test_shrinking_says_when_it_runs_out_of_time(monkeypatch):
    async def scenario(world):
        async with world.faults():
            await write()
        assert time.monotonic() < 3

    monkeypatch.setattr(shrinking, "TIME_LIMIT_S", -1)
    assert "ran out of time" in report_of(scenario, machines={}, faults=["delay"], examples=50)


@slow
def test_replay_of_changed_code_says_that_it_differs(capsys):
    def make_scenario(value):
        async def scenario(world):
            for _ in range(value):
                await write()
            print("\x1b[2Jdone")
            assert value == 2

        return scenario

    report = report_of(make_scenario(1), machines={})
    assert r"prints: \x1b[2Jdone" in report
    with pytest.warns(ClusterTestWarning, match="replay differs"), defer_warnings():
        run(make_scenario(2), machines={}, replay=re.search("--paxos-replay (.+)", report)[1])
    assert "passes in this run" in capsys.readouterr().out


@slow
@pytest.mark.parametrize("value", [7])
@app_test(machines={}, examples=1, faults=())
async def test_pytest_fixtures_and_parameters_reach_the_test(tmp_path, world, value):
    await write(value)
    assert tmp_path.is_dir()


def test_token_holds_the_plan_and_rejects_damage():
    plan = draw_plan(5, FAULTS, Workload(20, 1, 1))
    token = encode_token(plan, "digest")
    assert decode_token(token) == (plan, "digest")
    for damaged in (
        token[:-9],
        "a1-",
        "a1-é",
        "p1-abc",
        encode_token(plan._replace(faults=[1]), ""),
    ):
        with pytest.raises(ValueError, match="token"):
            decode_token(damaged)


@pytest.mark.parametrize(
    ("options", "fact"),
    [
        ({"backend": "curio"}, "asyncio"),
        ({"faults": ["pause"]}, "power cut"),
        ({"faults": "kill"}, r"\['kill'\]"),
        ({"examples": 0}, "positive"),
        ({"machines": bank.machine}, "by name"),
        ({"machines": {"bank": bank.Bank()}}, "factories"),
    ],
)
def test_invalid_option_is_refused_at_once(options, fact):
    with pytest.raises((TypeError, ValueError), match=fact):
        app_test(**options)


def test_function_must_be_async_and_take_the_world():
    for function in (write, lambda world: None, {"bank": bank.machine}):
        with pytest.raises(TypeError, match=r"async def test_orders\(world\)"):
            app_test(function)


@slow
def test_trio_processes_reach_each_other_through_the_library_transports():
    async def scenario(world):
        listening = trio.Event()

        async def echo():
            url = "tcp://0.0.0.0:7001"
            with Poller() as poller:
                async with transports.transport_for(url).listen(url, poller, lambda _: None):
                    listening.set()
                    while True:
                        for channel in await poller.wait(math.inf):
                            channel.send_nowait(channel.receive_nowait())

        world.start(echo)
        await listening.wait()
        url = "tcp://echo-1:7001"
        with Poller() as poller:
            async with trio.open_nursery() as nursery:
                channel = await transports.transport_for(url).connect(url, poller, nursery)
                channel.send_nowait([b"hello"])
                assert [each.receive_nowait() for each in await poller.wait(9)] == [[b"hello"]]

    run(scenario, backend="trio")


@slow
@pytest.mark.parametrize("is_awaited", [False, True])
def test_exception_in_a_background_task_fails_the_test_unless_it_is_handled(is_awaited):
    async def scenario(world):
        async def fail(error):
            raise error

        tasks = [asyncio.create_task(fail(each)) for each in (TimeoutError(), KeyError("lost"))]
        await write()
        if is_awaited:
            with pytest.raises(KeyError):
                await tasks[1]

    if is_awaited:
        run(scenario, machines={})
    else:
        assert "KeyError: 'lost'" in report_of(scenario, machines={})


@slow
@each_backend
def test_call_that_blocks_forever_is_interrupted_with_its_line(backend, monkeypatch):
    async def scenario(world):
        lock = threading.Lock()
        with lock, lock:
            pass

    monkeypatch.setattr(watchdog, "BLOCKED_S_MAX", 1)
    report = report_of(scenario, backend=backend)
    assert "threading.Lock" in report and "with lock, lock:" in report


class Crashing(paxos.EdgeConfig):
    def apply(self, command, at):
        return 1 // 0


@slow
def test_crash_of_a_command_fails_the_test_although_the_caller_catches_it():
    async def scenario(world):
        async with paxos.open_client() as client:
            with pytest.raises(paxos.CommandCrashed):
                await client.submit("crashing", b"")

    report = report_of(scenario, machines={"crashing": Crashing})
    assert "has crashed" in report and "ZeroDivisionError" in report


@slow
@each_backend
def test_edge_and_standalone_node_are_refused_before_they_touch_a_directory(backend, tmp_path):
    async def opens_an_edge(world):
        async with paxos.open_edge(["memory://up"], tmp_path / "edge", scope=["site/"], site="a"):
            pass

    async def serves(world):
        await paxos.serve(paxos.memory_cluster(1), 1, print)

    for scenario in (opens_an_edge, serves):
        assert "real data directory" in report_of(scenario, backend=backend)
    assert list(tmp_path.iterdir()) == []


LIBRARY = """
import socket, threading, time
from time import perf_counter

with socket.socket() as probe:
    probe.bind(("127.0.0.1", 0))

class Cache:
    def __init__(self, timer=time.monotonic):
        self.timer = timer

def start_flusher():
    threading.Thread(target=print).start()
"""


@pytest.fixture
def library(tmp_path, monkeypatch):
    """Install a library that is not imported yet."""
    (directory := tmp_path / "site-packages").mkdir()
    (directory / "some_library.py").write_text(LIBRARY)
    monkeypatch.syspath_prepend(directory)
    yield
    del sys.modules["some_library"]


@slow
@pytest.mark.parametrize("is_imported", [False, True])
def test_library_may_probe_on_import_and_keeps_no_real_clock(library, is_imported):
    async def scenario(world):
        import some_library

        await write()
        assert some_library.Cache().timer() == some_library.perf_counter() == time.monotonic()

    if is_imported:
        __import__("some_library")
    run(scenario, machines={})
    before = time.monotonic()
    assert before <= sys.modules["some_library"].Cache().timer() <= time.monotonic()


@slow
def test_thread_of_a_library_is_refused_with_the_name_of_that_library(library):
    async def scenario(world):
        import some_library

        asyncio.get_running_loop().call_soon(some_library.start_flusher)
        await asyncio.sleep(1)

    assert "The call comes from some_library" in report_of(scenario)


@slow
def test_library_that_pip_has_installed_into_another_directory_is_imported_once(
    tmp_path, monkeypatch
):
    (tmp_path / "vendored.py").write_text("class Cache: ...")
    (tmp_path / "vendored-1.dist-info").mkdir()
    (tmp_path / "vendored-1.dist-info" / "RECORD").write_text("vendored.py,,\n")
    monkeypatch.syspath_prepend(tmp_path)

    async def scenario(world):
        async def read():
            await write()
            return __import__("vendored").Cache

        first, second = await world.start(read, instances=2)
        assert first is second

    run(scenario, machines={})
    del sys.modules["vendored"]
