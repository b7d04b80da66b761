"""HTTP/2 connections: a task for each call, and flow control in both directions."""

from __future__ import annotations

import contextlib
from collections import deque

import trio
from h2 import events
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError, StreamClosedError

from paxos.gateway.wire.exchange import ConnectionContext, Exchange, Headers
from paxos.gateway.wire.http2_session import INITIAL_WINDOW_BYTES, Session
from paxos.gateway.wire.limits import BULK_THRESHOLD_BYTES, FLOW_CONTROL_WINDOW_BYTES, MIB
from paxos.gateway.wire.outbox import Outbox
from transports.rejection_log import log_rejection

BACKLOG_BYTES_MAX = MIB
"""Unsent bytes above which the connection is not read. Flow control does not cover replies to PING
or headers. Response bodies pause much earlier, so a client that reads does not reach this."""

DISCARDED_BYTES_MAX = 1024 * MIB
"""The window for the rest of a JSON request that has already been answered."""

UPLOAD_WINDOW_BYTES = MIB
"""The window that the large requests of a connection share. A lease renewal on that connection
waits behind all the data that the client is allowed to send."""

RESETS_PER_SETTINGS_FRAME = 100
"""How many resets a SETTINGS frame counts as, since it can cost time for every open stream."""


class Http2Connection:
    """The server side of one HTTP/2 connection."""

    def __init__(self, context: ConnectionContext) -> None:
        self.context = context
        self.session = Session(context.limits)
        # Unfinished requests that needed a larger window.
        self.uploading_streams: set[_Stream] = set()
        self._outbox = Outbox(context.stream)
        self._streams: dict[int, _Stream] = {}
        # Streams with unsent data, in round-robin order.
        self._ready_streams: dict[_Stream, None] = {}
        self._read_scope = trio.CancelScope()
        self._is_draining = False
        self._resets_refilled_at = -float("inf")

    async def run(self, received: bytes) -> None:
        """Serve calls until the connection ends. `received` are its first bytes."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._outbox.run, self.send_pending_data)
            nursery.start_soon(self._drain_at_shutdown)
            try:
                with self._read_scope:
                    await self._read(received, nursery)
            finally:
                for stream in self._streams.values():
                    self.abandon(stream)
            self.flush_frames()
            with trio.move_on_after(self.context.limits.request_timeout_s):
                await self._outbox.drain()
            nursery.cancel_scope.cancel()

    async def _drain_at_shutdown(self) -> None:
        await self.context.stop.wait()
        self._is_draining = True
        self.flush_frames()
        self._outbox.put(self.session.goaway())
        for stream in self._streams.values():
            stream.interrupt()
        if not self._streams:
            self._read_scope.cancel()

    async def _read(self, data: bytes, nursery: trio.Nursery) -> None:
        while data:
            try:
                received = self.session.receive(data)
            except ProtocolError as error:
                # h2's text is not logged, because it can quote a header with a token.
                reason = f"HTTP/2 protocol error: {type(error).__name__}"
                log_rejection(self.context.connection.remote, reason)
                return
            reset_count = sum(self._handle(event, nursery) for event in received)
            self.send_pending_data()
            if reset_count:
                await self._throttle_resets(reset_count)
            await self._outbox.drain(BACKLOG_BYTES_MAX)
            data = await self.context.receive()

    async def _throttle_resets(self, reset_count: int) -> None:
        """Limit the rate of resets. A reset frees a stream at once, but not the work it caused."""
        limits, now = self.context.limits, trio.current_time()
        burst_s = limits.streams_max / limits.resets_per_s
        self._resets_refilled_at = (
            max(self._resets_refilled_at, now) + reset_count / limits.resets_per_s
        )
        await trio.sleep_until(self._resets_refilled_at - burst_s)

    def _handle(self, event: events.Event, nursery: trio.Nursery) -> int:
        """Apply one event, and return how many resets it counts as."""
        if isinstance(event, events.RequestReceived):
            self._open(event, nursery)
        elif isinstance(event, events.RemoteSettingsChanged):
            self._ready_streams.update(
                (each, None) for each in self._streams.values() if each.send_queue
            )
            return RESETS_PER_SETTINGS_FRAME if self._streams else 0
        elif (stream := self._streams.get(getattr(event, "stream_id", 0))) is None:
            pass  # h2 has handled it, or its call has ended
        elif isinstance(event, events.DataReceived):
            stream.receive(event.data, event.flow_controlled_length)
        elif isinstance(event, events.StreamEnded):
            self.uploading_streams.discard(stream)
            stream.end()
        elif isinstance(event, events.WindowUpdated) and stream.send_queue:
            self._ready_streams[stream] = None
        elif isinstance(event, events.StreamReset):
            self.abandon(stream)
            return 1
        return 0

    def _open(self, event: events.RequestReceived, nursery: trio.Nursery) -> None:
        if self._is_draining:
            with contextlib.suppress(StreamClosedError):  # the client has already reset it
                self.session.reset_stream(event.stream_id, ErrorCodes.REFUSED_STREAM)
            return
        headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in event.headers}
        stream = self._streams[event.stream_id] = _Stream(self, event.stream_id, headers)
        nursery.start_soon(self._serve_stream, stream, name="call")

    async def _serve_stream(self, stream: _Stream) -> None:
        try:
            if stream.is_open:
                await self.context.handle_request(stream)
                if not stream.request_complete:
                    await stream.close_incomplete_request()
        finally:
            stream.close()
            self.uploading_streams.discard(stream)
            del self._streams[stream.id]
            if self._is_draining and not self._streams:
                self._read_scope.cancel()

    def abandon(self, stream: _Stream) -> None:
        """Drop a stream that was reset, or whose connection ends."""
        self._ready_streams.pop(stream, None)
        stream.abandon()

    def schedule(self, stream: _Stream) -> None:
        """Send a stream's queued data as soon as flow control allows."""
        self._ready_streams[stream] = None
        self.send_pending_data()

    def send_pending_data(self) -> None:
        """Move response data to the outbox, a frame of each stream in turn, while there is room."""
        ready_streams, session = self._ready_streams, self.session
        capacity = FLOW_CONTROL_WINDOW_BYTES - self._outbox.size
        while ready_streams and capacity > 0 and session.outbound_flow_control_window > 0:
            stream = next(iter(ready_streams))
            del ready_streams[stream]
            size = stream.send_frame()
            capacity -= size
            if size and stream.send_queue:
                ready_streams[stream] = None
        self.flush_frames()

    def flush_frames(self) -> None:
        """Move the frames that h2 has produced to the outbox."""
        self._outbox.put(self.session.data_to_send())


class _Stream(Exchange):
    has_trailers = True

    def __init__(self, owner: Http2Connection, stream_id: int, headers: dict[str, str]) -> None:
        verb, target = headers.pop(":method", ""), headers.pop(":path", "")
        authority = headers.pop(":authority", "") or headers.get("host", "")
        super().__init__(owner.context, verb, target, authority, headers)
        self.id = stream_id
        self.is_open = True
        """Whether frames can still be sent."""
        self.send_queue: deque[memoryview] = deque()
        self._owner = owner
        self._session = owner.session
        self._trailers: Headers | None = None
        self._window = INITIAL_WINDOW_BYTES
        self._is_abandoned = False

    def receive(self, data: bytes, window_used: int) -> None:
        """Add a DATA frame to the request body."""
        self._window -= window_used
        self.feed(data)

    def abandon(self) -> None:
        """Cancel the call, because the client can no longer receive its response."""
        self.is_open = False
        self._is_abandoned = True
        self.send_queue.clear()
        self.scope.cancel()
        self._notify()

    def _on_read(self) -> None:
        uploading_streams = self._owner.uploading_streams
        if not self.is_open or (
            self._window > INITIAL_WINDOW_BYTES // 2 and self not in uploading_streams
        ):
            return
        uploading_streams.add(self)
        target_window = max(
            BULK_THRESHOLD_BYTES,
            min(FLOW_CONTROL_WINDOW_BYTES, UPLOAD_WINDOW_BYTES // len(uploading_streams)),
        )
        if self._window <= target_window // 2:
            self._session.increment_flow_control_window(target_window - self._window, self.id)
            self._window = target_window
            self._owner.flush_frames()

    def start(self, status: int, headers: Headers) -> None:
        self.response_started = True
        if self.is_open:
            self._session.send_headers(self.id, ((b":status", b"%d" % status), *headers))

    def write(self, data: bytes) -> None:
        if self.is_open:
            self.send_queue.append(memoryview(data))
            self._owner.schedule(self)

    def finish(self, trailers: Headers = ()) -> None:
        self._trailers = trailers
        if self.is_open and not self.send_queue:
            self._send_end(trailers)
            self._owner.flush_frames()

    async def flush(self) -> None:
        # The budget has no room for this call to wait.
        if self.send_queue and not self._charged_bytes:
            self._session.reset_stream(self.id, ErrorCodes.ENHANCE_YOUR_CALM)
            self._owner.abandon(self)
            self._owner.flush_frames()
        while self.send_queue:
            await self._changed.park()

    def send_frame(self) -> int:
        """Send one DATA frame and return its size, which is 0 if the stream's window is closed."""
        session, data = self._session, self.send_queue[0]
        window = session.local_flow_control_window(self.id)
        size = min(len(data), window, session.max_outbound_frame_size, FLOW_CONTROL_WINDOW_BYTES)
        if size <= 0:
            return 0
        session.send_data(self.id, bytes(data[:size]))
        if size < len(data):
            self.send_queue[0] = data[size:]
            return size
        self.send_queue.popleft()
        if not self.send_queue:
            if self._trailers is not None:
                self._send_end(self._trailers)
            self._notify()
        return size

    def _send_end(self, trailers: Headers) -> None:
        self.is_open = False
        if trailers:
            self._session.send_headers(self.id, trailers, end_stream=True)
        else:
            self._session.end_stream(self.id)

    async def close_incomplete_request(self) -> None:
        """Close the stream after its response, although the request is incomplete."""
        if not self._trailers and self._charged_bytes and not self._is_abandoned:
            # curl drops a complete response if a reset follows, so plain HTTP clients may finish.
            self._refuse()
            self._session.increment_flow_control_window(DISCARDED_BYTES_MAX, self.id)
            self._owner.flush_frames()
            with trio.move_on_after(self.context.limits.request_timeout_s):
                while not (self.request_complete or self._is_abandoned):
                    await self._changed.park()
        if not (self.request_complete or self._is_abandoned):
            self._session.reset_stream(self.id, ErrorCodes.NO_ERROR)
            self._owner.flush_frames()
