"""Resolution of a client's address from ``X-Forwarded-For``, using only trusted proxies.

Any client can send the header. The header is therefore used only on connections from a trusted
proxy, and only the entries that trusted proxies appended are used.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Sequence

from transports.address import Address

_IpAddress = ipaddress.IPv4Address | ipaddress.IPv6Address
_Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class Forwarders:
    """The set of trusted reverse proxies.

    Args:
        networks: Their addresses or networks, such as ``"10.0.0.5"`` or ``"10.0.1.0/24"``.

    Raises:
        ValueError: An entry is neither an address nor a network.
    """

    def __init__(self, networks: Iterable[str] = ()) -> None:
        self._networks: list[_Network] = [ipaddress.ip_network(each) for each in networks]

    def origin(self, remote: str, forwarded: Sequence[str]) -> str:
        """Return the address of the client behind a connection.

        Args:
            remote: The address and port of the direct peer.
            forwarded: The value of each ``X-Forwarded-For`` header.

        Returns:
            ``remote``, or the forwarded client address with the port of ``remote``. The port
                identifies the connection in the proxy's log.
        """
        peer, _, port = remote.rpartition(":")
        last = _parse_ip(peer.strip("[]"))
        if last is None:
            return remote
        for text in reversed([each for header in forwarded for each in header.split(",")]):
            # Each proxy appends the address that connected to it, so an entry is reliable only if
            # the proxy that appended it is trusted.
            previous = _parse_ip(text.strip())
            if previous is None or not any(last in each for each in self._networks):
                break
            last = previous
        return str(Address(str(last), int(port)))


def _parse_ip(text: str) -> _IpAddress | None:
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        return None
