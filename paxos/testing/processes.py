"""A supervisor that starts, kills, pauses and stops node subprocesses in tests.

A child is ready once it prints its ready line, which means that it serves clients. Use
``replica_processes``, which terminates every child on exit, even after an error or cancellation. A
child is reported as dead or stopped only after the kernel confirms it.
"""

from __future__ import annotations

import json
import os
import random
import signal
import socket
import subprocess
import sys
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

READY_TIMEOUT_S = 60.0  # generous, for small and heavily loaded machines
STOP_TIMEOUT_S = 5.0
LINE_BYTES_MAX = 64 * 1024
LOG_TAIL_LINES = 5

TEST_PORT_RANGE = range(20_000, 30_000)
"""The ports for test nodes. They are below the ephemeral range, which outgoing connections use."""

_recent_ports: deque[int] = deque(maxlen=100)

CommandFactory = Callable[[int], Sequence[str]]
"""Returns the command line that runs the node with a given ID."""


class ReplicaProcessFailed(Exception):
    """A node process exited or did not become ready. The message includes the end of its log."""


def serve_command(config_file: Path) -> CommandFactory:
    """Return a function that gives the ``paxos serve`` command for a node of ``config_file``."""

    def make_command(node: int) -> Sequence[str]:
        program = [sys.executable, "-m", "paxos.cli", "serve"]
        return [*program, "--config", str(config_file), "--node", str(node)]

    return make_command


def free_base_port(count: int) -> int:
    """Return the first of ``count`` consecutive ports that are currently free.

    A port also looks free before its node starts, and while the node restarts. This function
    therefore avoids the ports that it returned recently, and those of other pytest-xdist workers.

    Raises:
        ReplicaProcessFailed: No such range was found.
    """
    rng, share = random.SystemRandom(), _worker_port_range()
    candidates = share if count < len(share) // 10 else TEST_PORT_RANGE
    bases = [rng.randrange(candidates.start, candidates.stop - count) for _ in range(100)]
    recent = set(_recent_ports)
    for base in sorted(bases, key=lambda base: not recent.isdisjoint(range(base, base + count))):
        if all(_is_port_free(port) for port in range(base, base + count)):
            _recent_ports.extend(range(base, base + count))
            return base
    raise ReplicaProcessFailed(
        f"found no {count} free ports between {candidates.start} and {candidates.stop}"
    )


def _worker_port_range() -> range:
    """Return this pytest-xdist worker's share of the ports, which its subprocesses inherit."""
    worker = os.environ.get("PYTEST_XDIST_WORKER", "").removeprefix("gw")
    workers = os.environ.get("PYTEST_XDIST_WORKER_COUNT", "")
    if not (worker.isdecimal() and workers.isdecimal() and int(workers)):
        return TEST_PORT_RANGE
    size = len(TEST_PORT_RANGE) // int(workers)
    first = int(worker) % int(workers) * size  # a restarted worker has a higher number
    return TEST_PORT_RANGE[first : first + size]


def _is_port_free(port: int) -> bool:
    with socket.socket() as listener:
        # Like a server, treat a port in TIME_WAIT as free.
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


class _ChildProcess:
    """One child process and its buffered output."""

    def __init__(self, process: trio.Process) -> None:
        self.process = process
        self.ready = False  # the ready line was read; further lines are responses
        self._stdout_buffer = bytearray()
        self._request_lock = trio.Lock()
        self._request_id = 0  # number of the last request, which its response repeats

    async def read_line(self) -> bytes:
        """Return the next line, or empty bytes if the process closed its output."""
        assert self.process.stdout is not None
        while (end := self._stdout_buffer.find(b"\n") + 1) == 0 and len(
            self._stdout_buffer
        ) < LINE_BYTES_MAX:
            chunk = await self.process.stdout.receive_some(LINE_BYTES_MAX)
            if not chunk:
                return b""
            self._stdout_buffer += chunk
        line = bytes(self._stdout_buffer[:end])
        del self._stdout_buffer[:end]
        return line

    async def send_request(self, request: dict[str, Any]) -> dict[str, Any] | None:
        """Send a request line and return its response, or None if the process exits first."""
        assert self.process.stdin is not None
        async with self._request_lock:
            self._request_id += 1
            line = json.dumps({"number": self._request_id, **request}).encode() + b"\n"
            try:
                await self.process.stdin.send_all(line)
                while line := await self.read_line():
                    response: dict[str, Any] = json.loads(line)
                    # Skip late responses to canceled requests.
                    if response["number"] == self._request_id:
                        return response
            except trio.BrokenResourceError, trio.ClosedResourceError:
                pass  # the process exited
            return None

    async def close(self) -> None:
        for pipe in (self.process.stdin, self.process.stdout):
            if pipe is not None:
                await pipe.aclose()


class ReplicaProcesses:
    """The node processes of one cluster, by node ID.

    Args:
        make_command: Returns a node's command line. Use ``serve_command`` for a standard node.
        logs: The directory for each process's standard error.
        on_start: Called with the ID of each new process, before waiting for it to be ready.
        accepts_requests: Whether the program responds to requests on its standard input (see
            ``send_request``).
    """

    def __init__(
        self,
        make_command: CommandFactory,
        logs: Path,
        *,
        on_start: Callable[[int], None] | None = None,
        accepts_requests: bool = False,
    ) -> None:
        self._make_command = make_command
        self._log_directory = logs
        self._on_start = on_start
        self._accepts_requests = accepts_requests
        self._children: dict[int, _ChildProcess] = {}

    @property
    def running(self) -> tuple[int, ...]:
        """Nodes that were started and neither killed nor stopped since."""
        return tuple(sorted(self._children))

    def pid(self, node: int) -> int:
        """Return the process ID of a running node."""
        return self._children[node].process.pid

    def exit_status(self, node: int) -> int | None:
        """Return the exit status of a node that exited on its own, or None if it is alive."""
        return self._children[node].process.poll()

    async def start(self, node: int) -> dict[str, Any]:
        """Start a node and wait until it serves clients.

        If the call is canceled, the process keeps running.

        Returns:
            The node's parsed ready line.

        Raises:
            ReplicaProcessFailed: The node is already running, exited, or was not ready in time.
        """
        if node in self._children:
            raise ReplicaProcessFailed(f"node {node} is already running")
        with self._log_path(node).open("ab") as log, trio.CancelScope(shield=True):
            # Shielded, because cancellation here would leak an untracked process.
            process = await trio.lowlevel.open_process(
                list(self._make_command(node)),
                stdin=subprocess.PIPE if self._accepts_requests else subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                # Ctrl-C should reach only the parent, which then stops its children cleanly.
                process_group=0,
            )
            self._children[node] = child = _ChildProcess(process)
        if self._on_start is not None:
            self._on_start(process.pid)
        with trio.move_on_after(READY_TIMEOUT_S):
            line = await child.read_line()
            if line:
                child.ready = True
                ready: dict[str, Any] = json.loads(line)
                return ready
            status = await self.wait_for_exit(node)
            raise ReplicaProcessFailed(
                f"node {node} exited with status {status} before it was"
                f" ready\n{self.log_tail(node)}"
            )
        raise ReplicaProcessFailed(
            f"node {node} was not ready within {READY_TIMEOUT_S:.0f} s\n{self.log_tail(node)}"
        )

    async def start_all(self, nodes: Iterable[int]) -> None:
        """Start several nodes concurrently.

        Raises:
            ReplicaProcessFailed: A node did not become ready.
        """
        failures: list[ReplicaProcessFailed] = []

        async def start_one(node: int) -> None:
            try:
                await self.start(node)
            except ReplicaProcessFailed as failure:
                failures.append(failure)

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(start_one, node)
        if failures:
            raise failures[0]

    async def kill(self, *nodes: int) -> tuple[int, ...]:
        """Send SIGKILL to all the given nodes, then wait until they have exited.

        Returns:
            The exit status of each, as for ``wait_for_exit``. A node that had already exited keeps
            its
                original status.
        """
        for node in nodes:
            self._children[node].process.send_signal(signal.SIGKILL)
        return tuple([await self.wait_for_exit(node) for node in nodes])

    async def pause(self, node: int) -> bool:
        """Pause a node with SIGSTOP, and wait until the kernel confirms it.

        Returns:
            True if the node is stopped, or False if it had exited.
        """
        process = self._children[node].process
        process.send_signal(signal.SIGSTOP)
        # Also return on exit. WNOWAIT leaves the process for wait_exit to reap.
        flags = os.WSTOPPED | os.WEXITED | os.WNOWAIT
        try:
            result = await trio.to_thread.run_sync(os.waitid, os.P_PID, process.pid, flags)
        except ChildProcessError:  # the process exited and another task reaped it
            return False
        return result is not None and result.si_code == os.CLD_STOPPED

    def resume(self, node: int) -> None:
        """Resume a paused node. Has no effect on a node that is not paused."""
        self._children[node].process.send_signal(signal.SIGCONT)

    async def stop(self, node: int) -> int:
        """Stop a node with SIGTERM, or SIGKILL after a timeout. Return its exit status."""
        process = self._children[node].process
        process.send_signal(signal.SIGTERM)
        process.send_signal(signal.SIGCONT)
        with trio.move_on_after(STOP_TIMEOUT_S) as scope:
            await process.wait()
        if scope.cancelled_caught:
            process.kill()
        return await self.wait_for_exit(node)

    async def wait_for_exit(self, node: int) -> int:
        """Wait for a node to exit. Return its exit status, as ``Popen`` does."""
        child = self._children[node]
        status = await child.process.wait()
        if self._children.get(node) is child:
            del self._children[node]
            await child.close()
        return status

    async def stop_all(self) -> None:
        """Stop all running nodes, shielded from cancellation."""
        with trio.CancelScope(shield=True):
            async with trio.open_nursery() as nursery:
                for node in self.running:
                    nursery.start_soon(self.stop, node)

    async def send_request(self, node: int, request: dict[str, Any]) -> dict[str, Any] | None:
        """Send a request to a node's program and return the response. Both are JSON lines.

        The request has the keys of ``request`` plus "number", which the response must repeat.

        Returns:
            The response. None if the node is not running, is not ready or exits first, or if
                ``accepts_requests`` is False.
        """
        child = self._children.get(node)
        if child is None or not child.ready or not self._accepts_requests:
            return None
        return await child.send_request(request)

    def log_tail(self, node: int) -> str:
        """Return the last lines a node wrote to standard error, indented."""
        path = self._log_path(node)
        if not path.exists():
            return ""
        lines = path.read_text(encoding="utf-8", errors="replace").splitlines()
        return "\n".join(f"    {line}" for line in lines[-LOG_TAIL_LINES:])

    def _log_path(self, node: int) -> Path:
        return self._log_directory / f"node-{node}.log"


@asynccontextmanager
async def replica_processes(
    make_command: CommandFactory,
    logs: Path,
    *,
    on_start: Callable[[int], None] | None = None,
    accepts_requests: bool = False,
) -> AsyncIterator[ReplicaProcesses]:
    """Manage node processes, and terminate all of them when the context exits.

    Args:
        make_command: See ``ReplicaProcesses``.
        logs: See ``ReplicaProcesses``.
        on_start: See ``ReplicaProcesses``.
        accepts_requests: See ``ReplicaProcesses``.
    """
    processes = ReplicaProcesses(
        make_command, logs, on_start=on_start, accepts_requests=accepts_requests
    )
    try:
        yield processes
    finally:
        await processes.stop_all()
