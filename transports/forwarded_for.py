"""For whom a proxy forwards: ``X-Forwarded-For``, from proxies that are named and no others.

Owns the judgement of that header. Anybody can send it, so it counts only on connections from the
addresses of such proxies, and in it only what they added themselves.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Sequence

from transports.address import Address

_Ip = ipaddress.IPv4Address | ipaddress.IPv6Address
_Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class Forwarders:
    """Proxies that are believed.

    Args:
        named: Their addresses, or networks of such: ``"10.0.0.5"``, ``"10.0.1.0/24"``.

    Raises:
        ValueError: One is neither.
    """

    def __init__(self, named: Iterable[str] = ()) -> None:
        self._networks: list[_Network] = [ipaddress.ip_network(each) for each in named]

    def origin(self, remote: str, forwarded: Sequence[str]) -> str:
        """Return who is at the far end of a connection.

        Args:
            remote: Address and port at the near end.
            forwarded: What ``X-Forwarded-For`` says, by header.

        Returns:
            ``remote``, or the address of who is behind it, with the same port: by that the
            connection is found again in the proxy's log.
        """
        near, _, port = remote.rpartition(":")
        last = _parse(near.strip("[]"))
        if last is None:
            return remote
        for text in reversed([each for header in forwarded for each in header.split(",")]):
            # Each proxy adds whom it saw: so the last is true if the one before us is believed.
            before = _parse(text.strip())
            if before is None or not any(last in each for each in self._networks):
                break
            last = before
        return str(Address(str(last), int(port)))


def _parse(text: str) -> _Ip | None:
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        return None
