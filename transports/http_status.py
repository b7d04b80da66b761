"""Explanations of the HTTP statuses with which a proxy refuses a connection."""

from __future__ import annotations

from collections.abc import Iterable

from paxos.net.urls import redact_url

LOCATION_LENGTH_MAX = 200
"""How much of a redirect's target is shown. The remote side chooses that text."""

_REDIRECTS = (301, 302, 303, 307, 308)
_NODE_UNREACHABLE = "the proxy cannot reach the node; check that it runs, and the proxy's upstream"
_EXPLANATIONS = {
    400: (
        "this is no WebSocket server, or a proxy drops the Upgrade and Connection headers; for"
        " nginx, forward both and set proxy_http_version 1.1"
    ),
    401: (
        "the proxy asks for HTTP authentication, which nodes and clients do not send; let it"
        " check client certificates instead, or exempt this address"
    ),
    403: "the proxy denies access; check its rules for this host and its client certificate",
    407: (
        "a forward proxy on the way asks for credentials; configure it as the outbound proxy, with"
        " its user and password"
    ),
    429: "the proxy limits the rate of connections; raise its limit, or exempt this address",
    502: _NODE_UNREACHABLE,
    503: "the proxy has reached a limit of requests or connections, or cannot reach the node",
    504: _NODE_UNREACHABLE,
}


def explain_status(status: int, headers: Iterable[tuple[bytes, bytes]]) -> str:
    """Return the likely cause of a response and the fix, or "" if its status suggests none."""
    if status not in _REDIRECTS:
        return _EXPLANATIONS.get(status, "")
    location = next((value for name, value in headers if name.lower() == b"location"), b"")
    shown = redact_url(location.decode("latin-1"))[:LOCATION_LENGTH_MAX]
    target = f" to {shown!a}" if shown else ""
    return (
        f"the proxy redirects{target}, and redirects are not followed; use the final URL, and check"
        " its last slash and its scheme (wss:// for https://)"
    )
