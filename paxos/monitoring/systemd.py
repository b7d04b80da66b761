"""The systemd ``sd_notify`` protocol.

With ``Type=notify``, it lets systemd know when a node is ready, and display the node's status.
"""

from __future__ import annotations

import os
import socket

from paxos.logging.setup import logger

SOCKET_ENV_VAR = "NOTIFY_SOCKET"


def sd_notify(*lines: str) -> None:
    """Send lines such as "READY=1" to ``$NOTIFY_SOCKET``. Do nothing if it is not set.

    A failure to send is logged, not raised.
    """
    address = os.environ.get(SOCKET_ENV_VAR, "")
    if not address:
        return
    # A leading "@" denotes a socket in the abstract namespace.
    path = f"\0{address[1:]}" if address.startswith("@") else address
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.setblocking(False)
            sock.sendto("\n".join(lines).encode(), path)
    except OSError as error:
        logger().warning(
            "the service manager was not told",
            code="systemd_notify_failed",
            lines=lines,
            why=str(error),
        )
