"""Fault isolation for listeners that run one task per connection.

An exception in such a task would cancel the listener's nursery and stop the process. The tasks
parse untrusted bytes with libraries that raise many types of exception. They hold no replicated
state, so it is always safe to close just the connection.
"""

from __future__ import annotations

import socket
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import NoReturn

import trio

from paxos.support.forks import close_on_fork
from transports.address import remote_address
from transports.forks import shutdown_on_exit


@contextmanager
def isolate_errors(remote: str) -> Iterator[None]:
    """Suppress the exceptions of one connection, and log all but an ordinary disconnect."""
    try:
        yield
    except* trio.BrokenResourceError:
        pass  # the client has disconnected
    except* Exception as errors:  # noqa: BLE001 - see the module's docstring
        from paxos.logging.setup import logger  # lazy, for faster client startup

        trace = "".join(traceback.format_exception(errors)).rstrip()
        logger().error(
            "connection failed", code="connection_failed", remote=remote, exception=trace
        )


async def serve_isolated(
    sock: socket.socket, handle: Callable[[trio.SocketStream], Awaitable[None]]
) -> NoReturn:
    """Run ``handle`` for each connection to a listening socket. Close ``sock`` when canceled."""

    async def serve(stream: trio.SocketStream) -> None:
        with close_on_fork(stream.socket), isolate_errors(remote_address(stream.socket)):
            await handle(stream)

    async with trio.SocketListener(trio.socket.from_stdlib_socket(sock)) as listener:
        with shutdown_on_exit(sock):
            await trio.serve_listeners(serve, [listener])
