"""Embedded nodes in asyncio, trio and threads: startup, shutdown and failure reporting."""

from __future__ import annotations

import asyncio
import gc
import inspect
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack, nullcontext
from pathlib import Path
from typing import Any

import pytest
import trio

import paxos
from paxos import cluster as cluster_file
from paxos import service
from paxos.cluster import ClusterFile
from paxos.core.config import Part
from paxos.embedding import interface, node_thread
from paxos.embedding.node_thread import AsyncioNode, BlockingNode
from paxos.embedding.shared import SharedNode
from paxos.runtime.client_requests import ClientRequestHandler
from paxos.storage.base import DirectoryInUse
from tests.embedding.flavors import FLAVORS, each_flavor
from tests.waiting import wait_until


class Fragile:
    """Counts commands; runs out of memory on "fail", and waits on "hang"."""

    hanging, go_on = threading.Event(), threading.Event()

    def __init__(self) -> None:
        self.count = 0

    def apply(self, command: bytes, at: paxos.Stamp) -> bytes:
        if command == b"fail":
            raise MemoryError("no room for this")
        if command == b"hang":
            self.hanging.set()
            self.go_on.wait()
        self.count += 1
        return b"%d" % self.count

    def query(self, query: bytes) -> bytes:
        return b"%d" % self.count

    def watch(self, query: bytes) -> None:
        return None

    def snapshot(self) -> Iterable[bytes]:
        return [b"%d" % self.count]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.count = int(b"".join(chunks))


@pytest.fixture
def file(short_lived_path: Path, free_ports: list[int]) -> ClusterFile:
    machines = {"m": "tests.embedding.test_open_node:Fragile"}
    return cluster_file.bootstrap_cluster(
        short_lived_path / "c", replicas=1, machines=machines, base_port=free_ports[0]
    )


@pytest.mark.parametrize("other", [paxos.Node, AsyncioNode, BlockingNode, SharedNode])
def test_every_node_class_matches_the_declared_interface(other: type) -> None:
    names = {name for name in vars(interface.Node) if not name.startswith("_")}
    assert names - {"id", "part", "url"} <= set(dir(other))
    for name in names:
        method = getattr(interface.Node, name)
        if callable(method):
            assert parameters(getattr(other, name)) == parameters(method), name


def parameters(method: Any) -> list[tuple[str, Any, Any]]:
    found = inspect.signature(method).parameters.values()
    return [(each.name, each.kind, each.default) for each in found]


@each_flavor
def test_embedded_node_serves_immediately_and_keeps_state_across_restarts(
    run: Any, file: ClusterFile
) -> None:
    async def main(open_node: Any) -> None:
        for count in (1, 2):
            async with open_node(file.path, 1) as node:
                assert (node.id, node.url, node.part) == (1, file.urls[1], Part.VOTER)
                done = await node.client.submit("m", b"x")
                assert done.data == b"%d" % count
                await node.wait_applied(done.slot)
                assert node.applied_through >= done.slot
                assert await node.wait_leader() == 1
                await node.wait_status(lambda status: status.role == "leader")
                assert node.status()["role"] == "leader"
                with pytest.raises(DirectoryInUse):
                    service.open_storage(file, 1)
            service.open_storage(file, 1).close()

    run(main)


@each_flavor
def test_bounded_staleness_read_needs_no_connection(
    run: Any, file: ClusterFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main(open_node: Any) -> None:
        async with open_node(file.path, 1) as node:
            done = await node.client.submit("m", b"x")
            await node.client.read("m", b"", max_age=600)  # now the node knows its age
            monkeypatch.setattr(ClientRequestHandler, "_handle_client", lambda *_: None)
            answer = await node.client.read("m", b"", max_age=600)
            assert (answer.data, answer.slot >= done.slot) == (b"1", True)
            assert 0 < answer.age < 300

    run(main)


class TornReadDetector(Fragile):
    """Is inconsistent in the middle of each command, and yields to other threads there."""

    def __init__(self) -> None:
        super().__init__()
        self.is_amid, self.readers = False, set()

    def apply(self, command: bytes, at: paxos.Stamp) -> bytes:
        self.is_amid = True
        time.sleep(0.001)
        self.is_amid = False
        return super().apply(command, at)

    def query(self, query: bytes) -> bytes:
        self.readers.add(threading.get_ident())
        before = (self.is_amid, self.count)
        time.sleep(0.002)
        return b"whole" if before == (False, self.count) and not self.is_amid else b"torn"


def test_local_read_from_another_thread_never_overlaps_apply(
    file: ClusterFile,
) -> None:
    machine, seen = TornReadDetector(), set()

    def write() -> None:
        for _ in range(40):
            node.client.submit("m", b"x")
            time.sleep(0.002)

    def read() -> bool:
        seen.add(node.client.read("m", b"", max_age=600).data)
        return threading.get_ident() in machine.readers

    with paxos.blocking.open_node(file, 1, machines={"m": machine}) as node:
        writer = threading.Thread(target=write)
        writer.start()
        # Reads without a pause are the workload: they must race with the writes.
        while writer.is_alive():
            read()
        wait_until(read, "a read that runs in the calling thread")
    assert (seen, machine.count) == ({b"whole"}, 40)


@each_flavor
def test_startup_errors_are_raised_to_the_caller(run: Any, file: ClusterFile) -> None:
    async def main(open_node: Any) -> None:
        with pytest.raises(paxos.ClusterFileInvalid, match="there is no node 7"):
            async with open_node(file, 7):
                pytest.fail("it was opened")
        storage = service.open_storage(file, 1)
        with pytest.raises(DirectoryInUse):
            async with open_node(file, 1):
                pytest.fail("it was opened")
        storage.close()
        with pytest.raises(paxos.MachineInvalid):
            async with open_node(file, 1, machines={"m": object}):
                pytest.fail("it was opened")

    run(main)


@each_flavor
def test_fatal_node_error_is_raised_to_the_application(run: Any, file: ClusterFile) -> None:
    async def main(open_node: Any) -> None:
        with pytest.raises(MemoryError, match="no room for this"):
            async with open_node(file, 1) as node:
                node.client.submit_nowait("m", [b"fail"], lambda *_: None)
                await node.released()
                pytest.fail("the body went on")

    run(main)


@each_flavor
def test_calls_after_a_node_failure_report_and_chain_the_cause(run: Any, file: ClusterFile) -> None:
    async def main(open_node: Any) -> None:
        with pytest.raises(MemoryError) as cause:
            async with open_node(file, 1) as node:
                assert (node.is_running, node.failure) == (True, None)
                node.client.submit_nowait("m", [b"fail"], lambda *_: None)
                await node.released()
        assert (node.is_running, node.is_leader, node.failure) == (False, False, cause.value)
        for call in (node.client.submit, node.client.read, node.client.watch_once):
            with pytest.raises(paxos.NodeFailed, match=r"node 1 .*MemoryError: no room") as caught:
                await call("m", b"x")
            assert caught.value.__cause__ is cause.value
        with pytest.raises(MemoryError):
            await node.wait_applied(10**6)

    run(main)


@pytest.mark.parametrize("way", ["trio", "asyncio"])
def test_pending_calls_in_other_tasks_raise_the_cause_of_a_node_failure(
    way: str, file: ClusterFile, caplog: pytest.LogCaptureFixture
) -> None:
    """The tasks are arranged as in a web server, whose handlers are outside the lifespan."""
    errors: dict[str, BaseException] = {}

    async def note(name: str, call: Callable[[], Any]) -> None:
        try:
            await call()
        except Exception as error:  # noqa: BLE001 - the test inspects it
            errors[name] = error

    async def lifespan(start: Callable[..., object]) -> None:
        async with paxos.open_node(file, 1) as node:
            start(note, "watch", lambda: node.client.watch_once("m", b""))
            start(note, "wait", lambda: node.wait_applied(10**6))
            await node.client.submit("m", b"x")
            start(note, "command", lambda: node.client.submit("m", b"fail"))
            await node.released()

    async def in_trio() -> None:
        async with trio.open_nursery() as nursery:
            await note("block", lambda: lifespan(nursery.start_soon))

    async def in_asyncio() -> None:
        async with asyncio.TaskGroup() as tasks:
            await note("block", lambda: lifespan(lambda f, *a: tasks.create_task(f(*a))))

    trio.run(in_trio) if way == "trio" else asyncio.run(in_asyncio())
    assert {name: type(error) for name, error in errors.items()} == {
        "block": MemoryError,
        "wait": MemoryError,
        "watch": paxos.NodeFailed,
        "command": paxos.OutcomeUnknown,
    }
    for name in ("watch", "command"):
        assert errors[name].__cause__ is errors["block"]
        assert "MemoryError: no room for this" in str(errors[name])
    errors.clear()
    gc.collect()
    assert "never retrieved" not in caplog.text


def test_callback_exception_on_the_node_thread_fails_the_node(file: ClusterFile) -> None:
    with pytest.raises(ZeroDivisionError), paxos.blocking.open_node(file, 1) as node:
        node.client.submit_nowait("m", [b"x"], lambda *_: 1 // 0)
        node.released()
    with pytest.raises(paxos.NodeFailed, match="ZeroDivisionError"):
        node.client.submit("m", b"x")


@each_flavor
@pytest.mark.parametrize("fails", [False, True])
def test_leadership_stream_yields_false_when_the_leader_stops(
    run: Any, file: ClusterFile, fails: bool
) -> None:
    async def main(open_node: Any) -> None:
        with pytest.raises(MemoryError) if fails else nullcontext():
            async with open_node(file, 1) as node:
                changes = node.leadership()
                while not await anext(changes):
                    pass
                assert node.is_leader
                if fails:
                    node.client.submit_nowait("m", [b"fail"], lambda *_: None)
                    await node.released()
        assert await anext(changes) is False
        with pytest.raises(MemoryError if fails else StopAsyncIteration):
            await anext(changes)

    run(main)


@pytest.mark.usefixtures("autojump_clock")
async def test_leadership_streams_of_both_nodes_report_a_transfer() -> None:
    cluster = paxos.memory_cluster(3)
    async with AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(paxos.open_node(cluster, node, machines={}))
            for node in cluster.urls
        ]
        await nodes[0].client.read_barrier()
        heir, _, leader = sorted(nodes, key=lambda node: node.is_leader)
        assert repr(leader) == f"<paxos.Node {leader.id} at {leader.url}, leader>"
        changes = [leader.leadership(), heir.leadership()]
        assert [await anext(each) for each in changes] == [True, False]
        await heir.client.transfer_leader(heir.id)
        assert [await anext(each) for each in changes] == [False, True]


@each_flavor
def test_exception_in_the_with_block_propagates_unwrapped(run: Any, file: ClusterFile) -> None:
    async def main(open_node: Any) -> None:
        with pytest.raises(ZeroDivisionError):
            async with open_node(file, 1):
                _ = 1 // 0

    run(main)


@each_flavor
def test_embedded_node_leaves_signal_handlers_unchanged(run: Any, file: ClusterFile) -> None:
    async def main(open_node: Any) -> None:
        before = handlers()
        async with open_node(file, 1):
            assert handlers() == before

    run(main)


def handlers() -> list[Any]:
    return [signal.getsignal(number) for number in sorted(signal.valid_signals())]


# --- in a thread of its own -----------------------------------------------------------------------


def test_node_failure_cancels_the_asyncio_with_block(
    file: ClusterFile,
) -> None:
    async def main() -> None:
        with pytest.raises(MemoryError):
            async with paxos.open_node(file, 1) as node:
                node.client.submit_nowait("m", [b"fail"], lambda *_: None)
                await asyncio.Event().wait()
        task = asyncio.current_task()
        assert task is not None
        assert task.cancelling() == 0

    asyncio.run(main())


def test_asyncio_task_that_is_canceled_closes_its_node(file: ClusterFile) -> None:
    async def main() -> None:
        opened = asyncio.Event()

        async def serve() -> None:
            async with paxos.open_node(file, 1):
                opened.set()
                await asyncio.Event().wait()

        task = asyncio.create_task(serve())
        await opened.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        service.open_storage(file, 1).close()

    asyncio.run(main())


def test_node_serves_while_the_application_event_loop_is_blocked(file: ClusterFile) -> None:
    async def main() -> None:
        async with paxos.open_node(file, 1):
            with paxos.blocking.open_client(file.path) as client:  # blocks the loop
                assert client.submit("m", b"x").data == b"1"

    asyncio.run(main())


def test_blocking_calls_report_the_cause_of_a_node_failure(
    file: ClusterFile, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(MemoryError), paxos.blocking.open_node(file, 1) as node:
        with pytest.raises(paxos.OutcomeUnknown):
            node.client.submit("m", b"fail")
        with pytest.raises(MemoryError):
            node.wait_leader()
        with pytest.raises(MemoryError):
            node.status()
        with pytest.raises(paxos.RequestRefused) as caught:
            node.client.submit("m", b"x")
        assert isinstance(caught.value.__cause__, MemoryError)
    assert "node failed: node=1 why=MemoryError: no room for this" in caplog.text
    (line,) = [each for each in caplog.text.splitlines() if "node failed" in each]
    assert "exit_on_failure=True" in line


@pytest.mark.parametrize("way", ["asyncio", "blocking"])
def test_hung_node_raises_timeout_error_on_close(
    way: str, file: ClusterFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_thread, "STOP_TIMEOUT_S", 0.1)
    monkeypatch.setattr(Fragile, "hanging", threading.Event())
    monkeypatch.setattr(Fragile, "go_on", threading.Event())
    ended: list[Any] = []

    async def main(open_node: Any) -> None:
        async with open_node(file, 1) as node:
            ended.append(node._thread.stopped)
            node.client.submit_nowait("m", [b"hang"], lambda *_: None)
            if way == "blocking":
                Fragile.hanging.wait()
            else:
                await asyncio.to_thread(Fragile.hanging.wait)

    with pytest.raises(TimeoutError, match=r"node 1 did not stop within 0\.1 s"):
        FLAVORS[way](main)
    Fragile.go_on.set()
    ended[0].result(timeout=30)


def test_canceling_open_node_closes_the_node(
    file: ClusterFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, go_on = threading.Event(), threading.Event()
    load = service.load_machines

    def load_slowly(machines: Any) -> Any:
        begun.set()
        go_on.wait()
        return load(machines)

    monkeypatch.setattr(service, "load_machines", load_slowly)

    async def main() -> None:
        task = asyncio.create_task(paxos.open_node(file, 1).__aenter__())
        await asyncio.to_thread(begun.wait)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    monkeypatch.setattr(node_thread, "STOP_TIMEOUT_S", 0.1)  # the thread outlasts the wait for it
    asyncio.run(main())
    (thread,) = [each for each in threading.enumerate() if each.name.startswith("paxos")]
    go_on.set()
    thread.join(30)
    assert not thread.is_alive()
    service.open_storage(file, 1).close()


def test_canceled_open_node_waits_for_its_thread(
    file: ClusterFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, go_on = threading.Event(), threading.Event()
    load = service.load_machines

    def load_slowly(machines: Any) -> Any:
        begun.set()
        go_on.wait()
        return load(machines)

    monkeypatch.setattr(service, "load_machines", load_slowly)

    async def main() -> None:
        task = asyncio.create_task(paxos.open_node(file, 1).__aenter__())
        await asyncio.to_thread(begun.wait)
        task.cancel()
        ended, _ = await asyncio.wait([task], timeout=0.1)
        go_on.set()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert not ended, "the node could still write to its directory"

    asyncio.run(main())
    service.open_storage(file, 1).close()


def test_blocking_node_rejects_the_in_memory_transport() -> None:
    with pytest.raises(paxos.TransportError, match="memory"):
        paxos.blocking.open_node(paxos.memory_cluster(1), 1, machines={})


PROGRAM = """
import sys
import paxos
node = paxos.blocking.open_node(sys.argv[1], 1)
print(node.client.submit("m", b"x").data)
"""


@pytest.mark.slow
def test_process_exits_cleanly_with_an_unclosed_node(file: ClusterFile) -> None:
    root = str(Path(__file__).parents[2])
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, str(file.path)],
        env={**os.environ, "PYTHONPATH": root},
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert (done.stdout, done.stderr) == ("b'1'\n", "")


FAILING = """
import sys, threading
import paxos
node = paxos.blocking.open_node(sys.argv[1], 1, exit_on_failure=True)
print("started")
node.client.submit_nowait("m", [b"fail"], lambda *_: None)
threading.Event().wait()
"""


@pytest.mark.slow
def test_exit_on_failure_ends_the_process_with_the_traceback(file: ClusterFile) -> None:
    done = subprocess.run(
        [sys.executable, "-c", FAILING, str(file.path)],
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.returncode, done.stdout) == (1, "started\n")
    first, second, *_, error, problem, remedy = done.stderr.splitlines()
    assert first.startswith("out of memory: node=1")
    assert second.startswith("node failed: node=1")
    assert error == "MemoryError: no room for this"
    assert problem.startswith("the command Fragile.apply in slot ")
    assert "`paxos doctor`" in remedy
