"""The rules for who sees which page of the monitoring port, which has no authentication.

Other machines get only the public pages, unless the operator shares the dashboard. This machine is
trusted, but two kinds of requests only seem to come from it:

- A reverse proxy on this machine forwards the requests of others. It usually says so in a header.
- A browser runs the scripts of any site, whose name can resolve to 127.0.0.1 (DNS rebinding). The
  ``Host`` header then has that name, and no script can change it.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from urllib.parse import urlsplit

import h11
import trio

from transports.exposure import is_loopback

_PROXY_HEADERS = (b"forwarded", b"via", b"x-forwarded-for", b"x-forwarded-host", b"x-real-ip")

_FOREIGN_HOST_TEXT = (
    "this port does not answer to that host name, which protects it from DNS rebinding. Use"
    " localhost, or add the URL to `origins` in [serving] (PAXOS_ORIGINS)"
)
_PRIVATE_TEXT = (
    "other machines get only /healthz, /readyz and /metrics. To share the dashboard, without stored"
    " values, restart this process with PAXOS_HTTP_VALUES=names"
)


@dataclass(frozen=True, slots=True)
class Visit:
    """Where a request came from, and whom it addresses.

    Attributes:
        host: The name or address in the ``Host`` header, without the port.
        is_own_host: Whether ``host`` is one by which this machine would call this port.
        is_from_this_machine: Whether the connection comes from this machine.
        is_forwarded: Whether a proxy has added a header.
        is_loopback_port: Whether the port is bound to loopback.
    """

    host: str
    is_own_host: bool
    is_from_this_machine: bool
    is_forwarded: bool
    is_loopback_port: bool

    @classmethod
    def of(
        cls, name: str, bound_ip: str, sock: trio.socket.SocketType, request: h11.Request
    ) -> Visit:
        """Describe a request on ``sock`` to the port that was bound as ``name``."""
        own_ip = peer_ip = ""
        with suppress(OSError):  # the client has disconnected, and counts as another machine
            own_ip, peer_ip = (
                each()[0].removeprefix("::ffff:") for each in (sock.getsockname, sock.getpeername)
            )
        headers = dict(request.headers)
        # HTTP/1.0 needs no Host, but every browser sends one.
        host = _host_of(f"//{headers.get(b'host', b'localhost').decode('latin-1')}")
        own_hosts = {name.lower(), bound_ip, own_ip, "localhost"} - {""}
        return cls(
            host,
            is_own_host=host in own_hosts or host.endswith(".localhost") or is_loopback(host),
            is_from_this_machine=is_loopback(peer_ip) or peer_ip == own_ip != "",
            is_forwarded=any(each in headers for each in _PROXY_HEADERS),
            is_loopback_port=is_loopback(bound_ip),
        )


@dataclass(frozen=True, slots=True)
class Audience:
    """The rules of one port.

    Attributes:
        public_paths: The paths that any machine may request.
        is_shared: Whether any machine may request the other paths too.
        origins: The web origins whose host names stand for this port, such as a proxy's.
    """

    public_paths: Collection[str] = ()
    is_shared: bool = False
    origins: Collection[str] = ()

    def refusal(self, visit: Visit, path: str) -> str:
        """Return why ``visit`` may not see ``path``, or ``""`` if it may."""
        is_public = path in self.public_paths
        if self._may_be_rebound(visit) and (visit.is_loopback_port or not is_public):
            return _FOREIGN_HOST_TEXT
        return "" if is_public or self.sees_everything(visit) else _PRIVATE_TEXT

    def sees_everything(self, visit: Visit) -> bool:
        """Whether ``visit`` may see more than the public pages."""
        if self.is_shared:
            return not self._may_be_rebound(visit)
        return visit.is_from_this_machine and visit.is_own_host and not visit.is_forwarded

    def _may_be_rebound(self, visit: Visit) -> bool:
        if not visit.is_from_this_machine or visit.is_own_host or _is_ip_address(visit.host):
            return False
        return not visit.host or visit.host not in map(_host_of, self.origins)


def _host_of(url: str) -> str:
    try:
        return urlsplit(url.strip()).hostname or ""
    except ValueError:
        return ""


def _is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
