"""The warning for a node whose own name resolves to a loopback address.

Debian's installer maps the host's name to 127.0.1.1 in ``/etc/hosts``. A node that listens on that
name passes its own checks, but other hosts cannot connect to it.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from urllib.parse import urlsplit

from paxos.cluster import HOST_AND_PORT
from paxos.logging.setup import logger
from transports import address
from transports.resolver import LookupFailed, resolve

LOOKUP_TIMEOUT_S = 1.0
"""How long a lookup may delay the start. The names that matter here are in a local file."""


async def warn_if_only_on_loopback(
    url: str, listen_url: str, peer_urls: Iterable[str], setting: str
) -> None:
    """Log a warning if the node listens on a loopback address by name, and a peer is elsewhere.

    Args:
        url: The URL at which the others reach this node.
        listen_url: The URL that it binds. Another host than that of ``url`` is deliberate.
        peer_urls: The URLs of the other nodes. They may include ``url``.
        setting: How to set the listen address. The URL is appended to it.
    """
    name = _host(listen_url)
    peers = sorted(set(map(_host, peer_urls)) - {"", name})
    if not name or name != _host(url) or not peers:
        return
    own_address = await _loopback_address(name)
    if own_address in ("", name):
        return
    for peer in peers:
        if not await _loopback_address(peer):
            scheme = urlsplit(listen_url).scheme
            wildcard = f"{scheme}://[::]:{address.parse(listen_url, scheme).port}"
            logger().warning(
                "this node listens only on loopback",
                code="listens_on_loopback",
                why=f"its name {name} resolves to {own_address} here, so {peer} cannot connect",
                advice=f"set {setting}{wildcard}, or correct {name} in /etc/hosts",
            )
            return


def _host(url: str) -> str:
    parts = urlsplit(url)
    return parts.hostname or "" if parts.scheme in HOST_AND_PORT else ""


async def _loopback_address(host: str) -> str:
    """Return the first address of ``host``, which a listener binds, if it is a loopback address."""
    with suppress(LookupFailed, ValueError):  # listening or dialing reports that
        first, *_ = await resolve(host, LOOKUP_TIMEOUT_S)
        return first if ip_address(first).is_loopback else ""
    return ""
