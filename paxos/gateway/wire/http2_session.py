"""The HTTP/2 state machine of the h2 library, adapted to a gRPC server. It does no I/O."""

from __future__ import annotations

import struct

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import Event
from h2.exceptions import DenialOfServiceError, FrameTooLargeError, ProtocolError
from h2.settings import SettingCodes, Settings

from paxos.gateway.wire.header_compression import CachingDecoder, StatelessEncoder
from paxos.gateway.wire.limits import MIB, Limits

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

CONNECTION_WINDOW_BYTES = 16 * MIB
"""This window is refilled on receipt, so that a stalled call does not block the other calls."""

INITIAL_WINDOW_BYTES = 65_535
"""The window of a new stream. It cannot be lower, because clients assume it until our SETTINGS."""

SETTINGS_PER_READ_MAX = 32
"""A SETTINGS frame can cost time for every open stream. Clients send a few per connection."""

_FRAME_HEADER = struct.Struct(">IBI")  # length and type, flags, stream
_HEADERS_FRAME, _SETTINGS_FRAME, _GOAWAY_FRAME, _CONTINUATION_FRAME = 1, 4, 7, 9

# Validation and normalization take a large part of h2's time. The gateway reads a few headers by
# name, never forwards one, and sends only constant or escaped values.
_CONFIG = H2Configuration(
    client_side=False,
    validate_inbound_headers=False,
    normalize_inbound_headers=False,
    validate_outbound_headers=False,
    normalize_outbound_headers=False,
)


class Session(H2Connection):
    """The server side of an HTTP/2 connection, whose calls outlive a GOAWAY frame.

    h2 treats GOAWAY in either direction as the end of the connection, although the protocol lets
    open streams finish. These frames therefore bypass it.
    """

    # h2's default is 65,536, which takes megabytes on every busy connection.
    MAX_CLOSED_STREAMS = 1024

    def __init__(self, limits: Limits) -> None:
        super().__init__(_CONFIG)
        self._limits = limits
        self._partial_frame = b""
        self._preface_bytes_left = len(PREFACE)
        self._header_block_bytes = 0
        self._stream_recount_threshold = 0
        self.local_settings = Settings(
            client=False,
            initial_values={
                SettingCodes.MAX_CONCURRENT_STREAMS: limits.streams_max,
                SettingCodes.MAX_HEADER_LIST_SIZE: limits.header_bytes_max,
                SettingCodes.INITIAL_WINDOW_SIZE: INITIAL_WINDOW_BYTES,
            },
        )
        self.encoder = StatelessEncoder()
        self.decoder = CachingDecoder(limits.header_bytes_max)
        self.initiate_connection()
        self._refill_window()

    @property
    def open_inbound_streams(self) -> int:
        """An upper bound of the number of open streams, which is exact at the limit.

        h2 reads this for each new stream, and visits every stream to count. That would make each
        call slower with every open watch.
        """
        if len(self.streams) < self._stream_recount_threshold:
            return len(self.streams)
        count = super().open_inbound_streams  # this also drops the closed streams
        self._stream_recount_threshold = min(2 * count + 16, self._limits.streams_max)
        return count

    def receive(self, data: bytes) -> list[Event]:
        """Process received bytes.

        Raises:
            ProtocolError: The client broke the protocol or a limit. A GOAWAY frame is queued.
        """
        try:
            frames = self._filter_frames(self._partial_frame + data)
        except ProtocolError as error:
            self.close_connection(error.error_code, str(error).encode())
            raise
        events = self.receive_data(frames)
        self._refill_window()
        return events

    def goaway(self) -> bytes:
        """Return a frame that tells the client to open no more streams."""
        body = struct.pack(">II", self.highest_inbound_stream_id, ErrorCodes.NO_ERROR)
        return _FRAME_HEADER.pack(len(body) << 8 | _GOAWAY_FRAME, 0, 0) + body

    def _refill_window(self) -> None:
        used = CONNECTION_WINDOW_BYTES - self.inbound_flow_control_window
        if used > CONNECTION_WINDOW_BYTES // 2:
            self.increment_flow_control_window(used)

    def _filter_frames(self, data: bytes) -> bytes:
        """Return the complete frames except GOAWAY, and keep the rest for the next call.

        Sizes are checked here because h2 buffers a frame of up to 16 MiB before it checks.
        """
        position = min(self._preface_bytes_left, len(data))
        self._preface_bytes_left -= position
        parts, start, settings = [], 0, 0
        while position + _FRAME_HEADER.size <= len(data):
            length, kind = divmod(_FRAME_HEADER.unpack_from(data, position)[0], 256)
            if length > self.max_inbound_frame_size:
                raise FrameTooLargeError(f"frame larger than {self.max_inbound_frame_size} bytes")
            end = position + _FRAME_HEADER.size + length
            if end > len(data):
                break
            if kind == _HEADERS_FRAME:
                self._header_block_bytes = length
            elif kind == _CONTINUATION_FRAME:
                self._header_block_bytes += length
                if self._header_block_bytes > self._limits.header_bytes_max:
                    raise DenialOfServiceError("headers too large")
            elif kind == _SETTINGS_FRAME:
                settings += 1
                if settings > SETTINGS_PER_READ_MAX:
                    raise DenialOfServiceError("too many SETTINGS frames")
            elif kind == _GOAWAY_FRAME:
                parts.append(data[start:position])
                start = end
            position = end
        parts.append(data[start:position])
        self._partial_frame = data[position:]
        return b"".join(parts)
