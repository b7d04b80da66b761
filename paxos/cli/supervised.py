"""A command that runs under a lease: the lease holder's side of ``paxos.cli.watchdog``."""

from __future__ import annotations

import math
import os
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress

import trio

from paxos.cli import watchdog
from paxos.support.exception_groups import unwrap_groups

RENEWAL_INTERVAL_MIN_S, RENEWAL_INTERVAL_MAX_S = 0.005, 1.0
"""Minimum and maximum interval between deadline updates to the watchdog, in seconds."""


class StartFailed(Exception):
    """The command could not be started. The text names it and gives the reason."""


class SupervisedProcess:
    """A running command.

    Attributes:
        process: The watchdog. Its standard streams are those of the command.
        expired: Whether the watchdog ended the command because the deadline passed.
    """

    def __init__(
        self,
        process: trio.Process,
        control_socket: trio.socket.SocketType,
        *,
        new_process_group: bool,
    ) -> None:
        self.process = process
        self.expired = False
        self._control_socket = control_socket
        self._new_process_group = new_process_group
        self._pid = 0
        self._errno: int | None = None
        self._status: int | None = None
        self._started = trio.Event()
        self._exited = trio.Event()
        self._send_lock = trio.Lock()

    async def wait(self) -> int:
        """Wait for the command and return its exit status, which is -N if signal N killed it."""
        await self._exited.wait()
        return -signal.SIGKILL if self._status is None else self._status

    async def send_signal(self, number: int) -> None:
        """Send a signal to the command, or to its process group if it has its own."""
        await self._send(f"signal {number:d}")

    async def _send(self, message: str) -> None:
        async with self._send_lock:
            with suppress(OSError):  # the command has ended, and ``_listen`` reports how
                await self._control_socket.send(f"{message}\n".encode())

    async def _extend_deadline(self, seconds_left: Callable[[], float]) -> None:
        while True:
            # Read the clock before the remaining time. If this process pauses between the two
            # calls, the deadline then becomes earlier, never later.
            now, remaining = watchdog.now(), seconds_left()
            await self._send(f"deadline {now + remaining}")
            await trio.sleep(
                min(max(remaining / 10, RENEWAL_INTERVAL_MIN_S), RENEWAL_INTERVAL_MAX_S)
            )

    async def _listen(self) -> None:
        received = b""
        with trio.CancelScope(shield=True), suppress(ConnectionError):
            while data := await self._control_socket.recv(4096):
                *lines, received = (received + data).split(b"\n")
                for word, number in map(bytes.split, lines):
                    self._handle_message(word, int(number))
        with trio.CancelScope(shield=True):
            failure = await self.process.wait()
        if failure and self._pid and self._status is None:  # the watchdog was killed
            with suppress(ProcessLookupError, PermissionError):
                os.kill(-self._pid if self._new_process_group else self._pid, signal.SIGKILL)
        elif failure and not self._pid:
            self._status = failure  # for example Ctrl-C before the command started
        self._started.set()
        self._exited.set()

    def _handle_message(self, kind: bytes, number: int) -> None:
        if kind == b"started":
            self._pid = number
            self._started.set()
        elif kind == b"exited":
            self._status = number
            self._exited.set()
        elif kind == b"error":
            self._errno = number
        else:
            self.expired = True


@asynccontextmanager
async def open_supervised_process(
    command: Sequence[str],
    environment: Mapping[str, str],
    *,
    seconds_left: Callable[[], float] = lambda: math.inf,
    grace_s: float = 0.0,
    new_process_group: bool = True,
    use_pipes: bool = False,
    pass_fds: Sequence[int] = (),
) -> AsyncIterator[SupervisedProcess]:
    """Run a command for the duration of the context. Exiting waits for its processes to end.

    Args:
        command: The program and its arguments.
        environment: The command's complete environment.
        seconds_left: Called periodically. Returns how much longer the command may run if this
            process is suspended now.
        grace_s: Time from SIGTERM to SIGKILL.
        new_process_group: Run the command in its own process group. It then cannot read from the
            terminal.
        use_pipes: Connect the command's standard streams to pipes. Otherwise they are inherited.
        pass_fds: Further descriptors that the command inherits.

    Raises:
        StartFailed: The command could not be started.
    """
    parent_end, child_end = socket.socketpair()
    with (
        parent_end,
        child_end,
        trio.socket.fromfd(
            parent_end.fileno(), parent_end.family, parent_end.type
        ) as control_socket,
    ):
        parent_end.close()
        lc_ctype = f"={environment['LC_CTYPE']}" if "LC_CTYPE" in environment else ""
        settings = (
            child_end.fileno(),
            watchdog.now() + seconds_left(),
            grace_s,
            int(new_process_group),
            lc_ctype,
        )
        stream = subprocess.PIPE if use_pipes else None
        try:
            process = await trio.lowlevel.open_process(
                [sys.executable, "-I", "-S", watchdog.__file__, *map(str, settings), *command],
                stdin=stream,
                stdout=stream,
                stderr=stream,
                env=dict(environment),
                pass_fds=[child_end.fileno(), *pass_fds],
                process_group=0 if new_process_group else None,
            )
        except OSError as error:
            raise StartFailed(f"{command[0]} cannot be started: {error.strerror}") from error
        child_end.close()
        child = SupervisedProcess(process, control_socket, new_process_group=new_process_group)
        try:
            with unwrap_groups():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(child._listen)
                    nursery.start_soon(child._extend_deadline, seconds_left)
                    try:
                        await child._started.wait()
                        if child._errno is not None:
                            reason = os.strerror(child._errno)
                            raise StartFailed(f"{command[0]} cannot be started: {reason}")
                        yield child
                    finally:
                        with suppress(OSError):  # the watchdog has exited
                            control_socket.shutdown(socket.SHUT_WR)
                        nursery.cancel_scope.cancel()
        finally:
            for pipe in (process.stdin, process.stdout, process.stderr):
                if pipe is not None:
                    await trio.aclose_forcefully(pipe)
