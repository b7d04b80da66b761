"""The HTTP upgrade to WebSocket on both sides, and the isolation of the library's reader task.

If malformed input makes the library raise an exception, only that connection is closed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, NamedTuple

import trio
import trio_websocket

from paxos.transport import AuthenticationFailed
from transports.http_status import explain_status

if TYPE_CHECKING:
    from transports.forwarded_for import Forwarders
    from transports.websocket.channel import WebSocketChannel

UPGRADE_TIMEOUT_S = 3.0
"""Timeout for the WebSocket upgrade."""

READ_BUFFER_BYTES = 64 * 1024
"""The size of one socket read."""

_HTTP_FORBIDDEN = 403
_FORBIDDEN_TEXT = b"this node lets in no page of that Origin; [serving] origins names those it does"
_HTTP_UPGRADE_REQUIRED = 426

_UpgradeFunction = Callable[
    [trio.Nursery, trio.abc.Stream], Awaitable[trio_websocket.WebSocketConnection]
]


class EofReportingStream(trio.abc.Stream):
    """A stream that reports EOF, which the library ignores while it waits for an HTTP request.

    Args:
        stream: The underlying stream.
        on_eof: Called when the remote side has stopped sending.
    """

    def __init__(self, stream: trio.abc.Stream, on_eof: Callable[[], None]) -> None:
        self._stream = stream
        self._on_eof = on_eof

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        """See ``trio.abc.ReceiveStream``."""
        data = await self._stream.receive_some(max_bytes)
        if not data:
            self._on_eof()
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """See ``trio.abc.SendStream``."""
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        """See ``trio.abc.SendStream``."""
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        """See ``trio.abc.AsyncResource``."""
        await self._stream.aclose()


async def run_connection(
    channel: WebSocketChannel,
    stream: trio.abc.Stream,
    upgrade: _UpgradeFunction,
    upgrade_scope: trio.CancelScope,
    *,
    task_status: trio.TaskStatus[str],
) -> None:
    """Upgrade a connection to WebSocket, run its channel, and close the connection.

    The value passed to ``task_status.started`` is the upgrade error, or "" on success.
    """
    errors: list[str] = []
    try:
        async with trio.open_nursery() as nursery:
            reader_nursery: trio.Nursery = await nursery.start(
                _isolate_reader, errors, upgrade_scope
            )
            # The closing handshake needs the library's reader task, even after cancellation.
            reader_nursery.cancel_scope.shield = True
            try:
                connection = await _try_upgrade(
                    reader_nursery, stream, upgrade, errors, upgrade_scope
                )
                task_status.started("; ".join(errors))
                if connection is not None:
                    await channel.run(connection)
            finally:
                reader_nursery.cancel_scope.cancel()
                nursery.cancel_scope.cancel()
    finally:
        await trio.aclose_forcefully(stream)


async def _isolate_reader(
    errors: list[str],
    upgrade_scope: trio.CancelScope,
    *,
    task_status: trio.TaskStatus[trio.Nursery],
) -> None:
    """Provide a nursery that catches any exception from trio-websocket's reader task.

    Malformed input must close only its own connection. After such an exception, a pending upgrade
    is canceled, since it would never finish. An established channel ends because its message queue
    closes.
    """
    try:
        async with trio.open_nursery() as nursery:
            task_status.started(nursery)
            await trio.sleep_forever()
    except Exception as error:  # noqa: BLE001 - recorded as the reason for closing
        causes = error.exceptions if isinstance(error, ExceptionGroup) else [error]
        errors.extend(describe_error(cause) for cause in causes)
        upgrade_scope.cancel()


async def _try_upgrade(
    reader_nursery: trio.Nursery,
    stream: trio.abc.Stream,
    upgrade: _UpgradeFunction,
    errors: list[str],
    scope: trio.CancelScope,
) -> trio_websocket.WebSocketConnection | None:
    """Return the upgraded connection, or None after appending the reason to ``errors``."""
    scope.deadline = trio.current_time() + UPGRADE_TIMEOUT_S
    try:
        with scope:
            return await upgrade(reader_nursery, stream)
    except (trio_websocket.HandshakeError, trio_websocket.ConnectionClosed) as error:
        errors.append(describe_error(error))
    if not errors:
        errors.append(f"no WebSocket handshake within {UPGRADE_TIMEOUT_S:g} s")
    return None


async def upgrade_client(
    host: str, path: str, bytes_max: int, reader_nursery: trio.Nursery, stream: trio.SocketStream
) -> trio_websocket.WebSocketConnection:
    """Upgrade an outbound connection."""
    return await trio_websocket.wrap_client_stream(
        reader_nursery,
        stream,
        host,
        path,
        message_queue_size=1,
        max_message_size=bytes_max,
        receive_buffer_size=READ_BUFFER_BYTES,
    )


class ListenerPolicy(NamedTuple):
    """The rules that a listener applies to inbound connections."""

    message_bytes_max: int
    origins: frozenset[str]
    trusted_proxies: Forwarders


async def upgrade_server(
    policy: ListenerPolicy,
    channel: WebSocketChannel,
    reader_nursery: trio.Nursery,
    stream: trio.abc.Stream,
) -> trio_websocket.WebSocketConnection:
    """Upgrade an inbound connection, unless it comes from a web origin that is not allowed."""
    request = await trio_websocket.wrap_server_stream(
        reader_nursery,
        stream,
        message_queue_size=1,
        max_message_size=policy.message_bytes_max,
        receive_buffer_size=READ_BUFFER_BYTES,
    )
    headers = [(name.lower(), value.decode("latin-1")) for name, value in request.headers]
    for name, value in headers:
        if name == b"origin" and normalize_origin(value) not in policy.origins:
            await request.reject(_HTTP_FORBIDDEN, body=_FORBIDDEN_TEXT)
            raise trio_websocket.ConnectionRejected(_HTTP_FORBIDDEN, (), _FORBIDDEN_TEXT)
    forwarded_hosts = [value for name, value in headers if name == b"x-forwarded-for"]
    channel.remote = policy.trusted_proxies.origin(channel.remote, forwarded_hosts)
    return await request.accept()


def normalize_origin(text: str) -> str:
    """Return a web origin in the form in which origins are compared."""
    return text.strip().rstrip("/").lower()


def describe_error(error: Exception) -> str:
    """Return a readable explanation of an exception from the library."""
    if isinstance(error, trio_websocket.ConnectionRejected):
        hint = explain_status(error.status_code, error.headers) or "no paxos node listens there"
        if error.status_code == _HTTP_UPGRADE_REQUIRED:
            hint = "the server may require TLS; set PAXOS_SECRET, or try wss://"
        if error.status_code == _HTTP_FORBIDDEN and error.body == _FORBIDDEN_TEXT:
            hint = _FORBIDDEN_TEXT.decode()
        return f"refused with HTTP status {error.status_code}: {hint}"
    if isinstance(error, trio_websocket.ConnectionClosed):
        reason = error.reason
        return f"closed with {reason.code} {reason.reason or reason.name}" if reason else "closed"
    return (
        str(error)
        if isinstance(error, AuthenticationFailed)
        else f"{type(error).__name__}: {error}"
    )
