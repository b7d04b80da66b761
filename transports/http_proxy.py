"""Outbound connections through an HTTP CONNECT proxy.

The proxy resolves the host name. Loopback addresses and hosts in NO_PROXY are dialed directly. The
proxy password is sent only to the proxy, and never appears in a message.
"""

from __future__ import annotations

import base64
import ipaddress
import os
import re
from dataclasses import dataclass, field
from functools import partial
from urllib.parse import unquote, urlsplit

import trio

from paxos.transport import TransportError
from transports import address
from transports.address import Address
from transports.http_status import explain_status

PROXY_ENV_VARS = ("https_proxy", "HTTPS_PROXY")
"""The environment variables that name a proxy. They apply to TLS connections to other machines."""

_NO_PROXY_ENV_VARS = ("no_proxy", "NO_PROXY")
_match_host_port = re.compile(r"(\[.*\]|[^:]*):([0-9]+)").fullmatch
_match_loopback = re.compile(r"(.*\.)?localhost|127(\.[0-9]+){1,3}").fullmatch

RESPONSE_BYTES_MAX = 16 * 1024
"""Maximum size of the response to a CONNECT request."""

_DEFAULT_PORT = 3128
_URL_HINT = "write it like http://user:password@proxy.example:3128"


@dataclass(frozen=True, slots=True)
class Proxy:
    """An HTTP proxy.

    Attributes:
        endpoint: Its host and port.
        basic_auth: The Base64 credentials for Basic authentication, or empty.
    """

    endpoint: Address
    basic_auth: str = field(default="", repr=False)


def parse_proxy(text: str) -> Proxy:
    """Parse a proxy URL.

    Raises:
        ValueError: The URL is invalid. The message omits it, because it may contain a password.
    """
    try:
        parts = urlsplit(text if "://" in text else f"http://{text}")
        host, port = parts.hostname, parts.port
    except ValueError:
        raise ValueError(_URL_HINT) from None
    if parts.scheme != "http" or not host or parts.path not in ("", "/") or parts.query:
        raise ValueError(_URL_HINT)
    basic_auth = ""
    if parts.username is not None:
        userinfo = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
        basic_auth = base64.b64encode(userinfo.encode()).decode()
    return Proxy(Address(host, port or _DEFAULT_PORT), basic_auth)


def make_dialer(proxy_url: str) -> address.Dial:
    """Return a function that opens connections, through a proxy if one is configured.

    Args:
        proxy_url: The proxy URL. If empty, the environment is checked.

    Raises:
        TransportError: ``proxy_url`` is invalid.
    """
    if proxy_url:
        try:
            return partial(_dial, parse_proxy(proxy_url))
        except ValueError as error:
            raise TransportError(
                f"connect_proxy is not the URL of an HTTP proxy: {error}"
            ) from None
    env_var = next(filter(os.environ.get, PROXY_ENV_VARS), "")
    if not env_var:
        return address.dial
    try:
        return partial(_dial, parse_proxy(os.environ[env_var]))
    except ValueError as error:
        # The variable may be meant for other programs, so only connections that need it fail.
        return partial(_dial_if_bypassed, f"{env_var} is not the URL of an HTTP proxy: {error}")


async def _dial(proxy: Proxy, url: str, target: Address, timeout_s: float) -> trio.SocketStream:
    if _should_bypass_proxy(target):
        return await address.dial(url, target, timeout_s)
    return await dial_via_proxy(proxy, url, target, timeout_s)


async def _dial_if_bypassed(
    problem: str, url: str, target: Address, timeout_s: float
) -> trio.SocketStream:
    if _should_bypass_proxy(target):
        return await address.dial(url, target, timeout_s)
    raise TransportError(f"{url}: {problem}, or add {target.host} to NO_PROXY to connect directly")


def _should_bypass_proxy(target: Address) -> bool:
    """Return whether to dial directly. NO_PROXY is read as curl reads it, plus ``host:port``."""
    host = target.host.lower().removesuffix(".")
    no_proxy = next(filter(None, map(os.environ.get, _NO_PROXY_ENV_VARS)), "")
    if _match_loopback(host) or no_proxy.strip() == "*":
        return True
    for entry in ("::1", *no_proxy.lower().replace(",", " ").split()):
        pattern, port = match.groups() if (match := _match_host_port(entry)) else (entry, None)
        if port in (None, str(target.port)) and _matches_host(pattern, host):
            return True
    return False


def _matches_host(pattern: str, host: str) -> bool:
    """Match an address against a network, or a name against a domain. Nothing is resolved."""
    try:
        ip = ipaddress.ip_address(host)
    except ValueError:
        domain = pattern.strip(".")
        return bool(domain) and f".{host}".endswith(f".{domain}")
    try:
        return ip in ipaddress.ip_network(re.sub(r"[][]", "", pattern), strict=False)
    except ValueError:
        return False  # the entry is a host name


async def dial_via_proxy(
    proxy: Proxy, url: str, target: Address, timeout_s: float
) -> trio.SocketStream:
    """Connect to ``target`` through a proxy, without applying the bypass rules.

    Raises:
        TransportError: The tunnel could not be opened.
    """
    label = f"{url}: through the proxy {proxy.endpoint}"
    stream = await address.dial(label, proxy.endpoint, timeout_s)
    try:
        with trio.fail_after(timeout_s):
            await _open_tunnel(stream, proxy, target)
    except trio.TooSlowError:
        detail = f"no tunnel within {timeout_s:g} s"
    except trio.BrokenResourceError:
        detail = "connection reset by the proxy"
    except _TunnelError as error:
        detail = str(error)
    except BaseException:
        await trio.aclose_forcefully(stream)
        raise
    else:
        return stream
    await trio.aclose_forcefully(stream)
    raise TransportError(f"{label}: {detail}")


class _TunnelError(Exception):
    """The proxy did not open a tunnel. The message gives the reason."""


async def _open_tunnel(stream: trio.SocketStream, proxy: Proxy, target: Address) -> None:
    import h11  # lazy, because most processes do not use HTTP

    connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=RESPONSE_BYTES_MAX)
    headers = [("Host", str(target))]
    if proxy.basic_auth:
        headers.append(("Proxy-Authorization", f"Basic {proxy.basic_auth}"))
    try:
        request = h11.Request(method="CONNECT", target=str(target), headers=headers)
    except h11.LocalProtocolError, UnicodeEncodeError:
        raise _TunnelError("invalid host name; write non-ASCII names as xn--...") from None
    try:
        target.host.encode("idna")  # no resolver has validated it, and TLS would raise this error
    except UnicodeError:
        raise _TunnelError("invalid host name: a label is empty or too long") from None
    await stream.send_all(connection.send(request) or b"")
    while True:
        try:
            event = connection.next_event()
        except h11.RemoteProtocolError as error:
            raise _TunnelError(f"invalid HTTP response: {error}") from None
        if event is h11.NEED_DATA:
            data = await stream.receive_some(RESPONSE_BYTES_MAX)
            if not data:
                raise _TunnelError("connection closed by the proxy")
            connection.receive_data(data)
        elif isinstance(event, h11.Response):
            break
    if event.status_code == 407:
        detail = (
            "credentials were rejected" if proxy.basic_auth else "no credentials are configured"
        )
        raise _TunnelError(f"proxy authentication failed: {detail} (HTTP status 407)")
    if not 200 <= event.status_code < 300:
        reason = ascii(event.reason.decode("latin-1"))[1:-1]
        text = f"CONNECT refused with HTTP status {event.status_code} {reason}".rstrip()
        hint = explain_status(event.status_code, event.headers)
        raise _TunnelError(f"{text}: {hint}" if hint else text)
    if connection.trailing_data[0]:
        # The client speaks first in a tunnel, so this data came from the proxy itself.
        raise _TunnelError("unexpected data after the CONNECT response")
