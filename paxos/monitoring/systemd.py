"""Word to the service manager that started this process: systemd's ``sd_notify``, in one datagram.

systemd then knows when a node answers clients (``Type=notify``), and shows what it does.
"""

from __future__ import annotations

import os
import socket

from paxos.logging.setup import logger

VARIABLE = "NOTIFY_SOCKET"


def tell_service_manager(*lines: str) -> None:
    """Send lines like "READY=1" to whoever ``$NOTIFY_SOCKET`` names; do nothing without one.

    A manager that does not listen is logged, and ends no node.
    """
    address = os.environ.get(VARIABLE, "")
    if not address:
        return
    # "@" stands for the first byte of a name that is in no file system.
    where = f"\0{address[1:]}" if address.startswith("@") else address
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.setblocking(False)
            sock.sendto("\n".join(lines).encode(), where)
    except OSError as error:
        logger().warning("the service manager was not told", lines=lines, why=str(error))
