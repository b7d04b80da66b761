"""The WebSocket transport, for networks that allow only HTTP.

Each binary message carries one or more whole frames, with the same framing as TCP. trio-websocket
("the library" in this package) performs the opening and closing handshakes, and receives. It cannot
send while the event loop is blocked, so messages are sent without it. Each connection needs several
tasks. This transport therefore costs much more than TCP: use it for edges and clients, not between
the replicas of one data center.
"""

from transports.websocket.transport import WebSocketTransport

__all__ = ["WebSocketTransport"]
