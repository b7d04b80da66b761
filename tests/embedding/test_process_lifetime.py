"""An embedded node and its process: dropped handles, forked children, and the reason to exit."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from textwrap import dedent

import pytest

pytestmark = pytest.mark.slow

PRELUDE = """
import asyncio, contextlib, gc, io, logging.config, logging.handlers, os, queue, sys, threading
import paxos, structlog

url, edge_url = sys.argv[1:]
node_options = dict(data="node", url=url, peers=[])
edge_options = dict(upstream=url, data="edge", scope=["site/"], listen=edge_url)

def use(url):
    gc.collect()
    with paxos.blocking.open_client(url, timeout=30) as client:
        client.config.put("site/k", 1)
"""

Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def run_program(tmp_path: Path, free_ports: list[int]) -> Run:
    def run(source: str, status: int = 0, scheme: str = "tcp") -> subprocess.CompletedProcess[str]:
        urls = [f"{scheme}://127.0.0.1:{port}" for port in free_ports[:2]]
        done = subprocess.run(
            [sys.executable, "-c", PRELUDE + dedent(source), *urls],
            env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert done.returncode == status, done.stderr
        return done

    return run


def test_blocking_node_and_edge_outlive_their_handles(run_program: Run) -> None:
    run_program("""
        paxos.blocking.open_node(**node_options)
        use(url)
        paxos.blocking.open_edge(**edge_options)
        use(edge_url)
        config = paxos.blocking.open_local().config
        gc.collect()
        config.put("k", 1)
    """)


def test_entered_async_contexts_outlive_their_handles(run_program: Run) -> None:
    run_program("""
        async def main():
            await contextlib.AsyncExitStack().enter_async_context(paxos.open_node(**node_options))
            await asyncio.to_thread(use, url)
            await paxos.open_edge(**edge_options).__aenter__()
            client = await paxos.open_local().__aenter__()
            await asyncio.to_thread(use, edge_url)
            await client.config.put("k", 1)

        asyncio.run(main())
    """)


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
@pytest.mark.parametrize("scheme", ["tcp", "ws"])
def test_forked_child_keeps_no_file_or_connection(run_program: Run, scheme: str) -> None:
    program = """
        from pathlib import Path
        from tests.embedding.test_open_node import Fragile

        node = paxos.blocking.open_node(**node_options, machines={"m": Fragile}, builtins=True)
        edge = paxos.blocking.open_edge(**edge_options)
        client = paxos.blocking.open_client(url, timeout=30)
        client.submit("m", b"")
        if not os.fork():
            rows = Path("/proc/net/tcp").read_text().splitlines()
            sockets = {f"socket:[{row.split()[9]}]" for row in rows}
            for link in Path("/proc/self/fd").iterdir():
                target = link.resolve()
                if target.name in sockets or target.is_relative_to(Path.cwd()):
                    print(target)
            sys.exit()
        assert os.wait()[1] == 0
        client.submit("m", b"")
    """
    assert not run_program(program, scheme=scheme).stdout


def test_orphaned_child_does_not_prevent_a_restart(run_program: Run) -> None:
    run_program("""
        (ended, alive), (started, starting) = os.pipe(), os.pipe()
        if not os.fork():
            node = paxos.blocking.open_node(**node_options)
            if not os.fork():
                os.close(alive)
                os.close(starting)
                os.read(ended, 1)
            os._exit(0)
        os.close(starting)
        os.read(started, 1)
        os.wait()
        paxos.blocking.open_node(**node_options).close()
    """)


def test_forked_child_cannot_release_its_parents_lock(run_program: Run) -> None:
    done = run_program(
        """
        from pathlib import Path
        from paxos.storage.lock import acquire_lock, read_holder_pid

        lock = acquire_lock(Path())
        if not os.fork():
            lock.release()
            os._exit(0)
        assert os.wait()[1] == 0
        assert read_holder_pid(Path()) == os.getpid()
        acquire_lock(Path())
        """,
        status=1,
    )
    assert "DirectoryInUse" in done.stderr


LOGGING_SETUPS = {
    "dictConfig": "logging.config.dictConfig({'version': 1})",
    "disabled": "logging.disable()",
    "queue": "logging.root.addHandler(logging.handlers.QueueHandler(queue.Queue()))",
    "structlog": "structlog.configure(logger_factory=structlog.ReturnLoggerFactory())",
    "replaced stderr": "sys.stderr = io.StringIO()",
    "no stderr": "sys.stderr = None",
    "failing filter": "logging.lastResort.addFilter(lambda _: 1 / 0)",
    "blocked handler": "logging.basicConfig(); logging.root.handlers[0].flush = stall_if_failed",
}


@pytest.mark.parametrize("setup", LOGGING_SETUPS.values(), ids=list(LOGGING_SETUPS))
def test_exit_on_failure_gives_its_reason_with_any_logging(run_program: Run, setup: str) -> None:
    program = f"""
        from tests.embedding.test_open_node import Fragile

        def stall_if_failed():
            if node.failure:
                threading.Event().wait()

        machines = dict(m=Fragile)
        node = paxos.blocking.open_node(**node_options, machines=machines, exit_on_failure=True)
        {setup}
        node.client.submit_nowait("m", [b"fail"], lambda *_: None)
        threading.Event().wait()
    """
    stderr = run_program(program, status=1).stderr
    assert "MemoryError: no room for this" in stderr
    assert "exit_on_failure" in stderr


def test_dict_config_after_the_import_leaves_the_log_enabled(run_program: Run) -> None:
    done = run_program("""
        paxos.open_node, paxos.open_edge, paxos.blocking  # these are imported lazily
        logging.config.dictConfig({"version": 1})
        logging.basicConfig(level="INFO")
        paxos.blocking.open_node(**node_options).close()
    """)
    assert "ready: node=1" in done.stderr


def test_dict_config_after_the_import_leaves_the_workers_log_enabled(run_program: Run) -> None:
    done = run_program("""
        import paxos.tasks.worker

        @paxos.tasks.task(attempts=1)
        def divide(by: int) -> float:
            return 1 / by

        logging.config.dictConfig({"version": 1})
        with paxos.blocking.open_local(replicas=1) as client, client.tasks.worker(divide):
            with contextlib.suppress(paxos.tasks.TaskNotDone):
                client.tasks.submit(divide, 0).result(timeout=60)
    """)
    assert ", in divide" in done.stderr  # the traceback


@pytest.mark.parametrize("opening", ["open_client(url)", "open_node(**shared).client"])
def test_threads_of_a_forked_child_all_get_answers_while_the_client_reopens(
    run_program: Run, opening: str
) -> None:
    run_program(f"""
        from concurrent.futures import ThreadPoolExecutor
        from paxos.client.bridge.thread import ClientThread

        shared = dict(node_options, shared=True)
        node = paxos.blocking.open_node(**shared)
        client = paxos.blocking.{opening}
        if (child := os.fork()) == 0:
            is_starting, has_gone_on, run = threading.Event(), threading.Event(), ClientThread._run
            wake = ClientThread.wake

            def run_after_the_second_caller(thread):
                if is_starting.is_set():
                    has_gone_on.set()
                is_starting.set()
                has_gone_on.wait()
                run(thread)

            ClientThread._run = run_after_the_second_caller
            ClientThread.wake = lambda thread: (wake(thread), has_gone_on.set())
            pool = ThreadPoolExecutor(2)
            first = pool.submit(client.config.put, "a", 1)
            is_starting.wait()
            second = pool.submit(client.config.put, "b", 2)
            os._exit(bool(first.exception(60) or second.exception(60)))
        assert os.waitpid(child, 0)[1] == 0
    """)


def test_forked_child_of_a_shared_node_is_a_client_and_never_hosts(run_program: Run) -> None:
    run_program("""
        import time
        from paxos.embedding import shared

        shared.SILENCE_MAX_S = 3
        node = paxos.blocking.open_node(**node_options, shared=True)
        node.wait_leader()
        reader, writer = os.pipe()
        if (child := os.fork()) == 0:
            os.rename("node/workers.lock", "lock")  # as unreadable as after a change of user
            node.client.config.put("k", 1)
            assert (node.id, node.is_running, node.is_leader) == (1, True, False)
            assert node.status()["role"] == "leader"
            os.write(writer, b"x")
            while node.is_running:  # until the parent has closed the node
                time.sleep(0.01)
            assert not os.path.exists("node/lock")
            sys.exit(0)
        os.close(writer)
        assert os.read(reader, 1) == b"x"
        node.close()
        assert os.waitpid(child, 0)[1] == 0
    """)


def test_waiting_shared_worker_exits_without_an_error_on_sigterm(run_program: Run) -> None:
    done = run_program("""
        import signal

        signal.signal(signal.SIGTERM, lambda *_: None)  # it only sets a flag, as in gunicorn
        handler = logging.Handler(logging.WARNING)
        handler.emit = lambda _: os.kill(os.getpid(), signal.SIGTERM)  # at "waiting"
        logging.getLogger("paxos").addHandler(handler)
        paxos.blocking.open_node(data="node", url=url, peers=[url, edge_url], shared=True)
        sys.exit("it has started")
    """)
    assert done.stderr == ""
