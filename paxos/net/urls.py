"""Normalization and deduplication of node URLs.

A normalized URL is only for comparisons. A transport gets a URL as it was written, because the
case of a password, a query or a last slash may matter to it.

Host names are not resolved, so ``localhost`` and ``127.0.0.1`` are different addresses.

The manifests' URLs have no namespace, and clients add it. A client that has reached ``db.prod``
tries ``db-1.db.prod`` for the member ``db-1.db``. Longer URLs in the manifest would move every node
of an existing cluster, so each would wait for a confirmation, and continuous backup would stop.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache
from urllib.parse import urlsplit

from paxos.support.url_secrets import hide_url_secrets

_POD_URL = re.compile(r"(\w+)://(?P<pod>[\w-]+-\d+)\.([\w-]+):(\d+)")
"""The URL of a StatefulSet's pod within its namespace: scheme, pod, Service and port."""


def urls_from_environment() -> list[str]:
    """Return the URLs in ``PAXOS_PEERS`` and then ``PAXOS_URL``, with any duplicates."""
    listed = f"{os.environ.get('PAXOS_PEERS', '')},{os.environ.get('PAXOS_URL', '')}"
    return listed.replace(",", " ").split()


def normalize_url(url: str) -> str:
    """Normalize ``url``: lowercase the scheme and host, and drop the query and last slashes."""
    try:
        parts = urlsplit(url.strip())
    except ValueError:
        return url  # the transport reports the error when the URL is dialed
    return f"{parts.scheme}://{parts.netloc.lower()}{parts.path.rstrip('/')}"


def redact_url(url: str) -> str:
    """Remove the user, password and query, which the URL of a custom transport may have."""
    return re.sub(r"(?<=://)[^/]*@|[?#].*", "", url)


def deduplicate_urls(urls: Iterable[str]) -> tuple[str, ...]:
    """Remove duplicate addresses, keeping the order and the first spelling of each.

    URLs with different queries are all kept, because a gateway may route by the query.
    """
    unique: dict[tuple[str, str], str] = {}
    for url in urls:
        unique.setdefault((normalize_url(url), url.partition("?")[2]), url)
    return tuple(unique.values())


def qualify_urls(dialed_url: str, member_urls: Collection[str]) -> dict[str, str]:
    """Return full URLs for the members whose names are relative to the domain of ``dialed_url``.

    In Kubernetes, ``db-1.db`` resolves only in its own namespace. A client that has reached the
    cluster as ``db.prod`` or ``db-0.db.prod`` finds that member at ``db-1.db.prod``. The names may
    match by chance, so callers try the advertised URLs too.
    """
    members = [match for url in member_urls if (match := _POD_URL.fullmatch(url))]
    pods = "|".join(member["pod"] for member in members)
    qualified = {}
    for member in members:
        scheme, pod, service, port = member.groups()
        pattern = rf"(?:(?:{pods})\.)?{service}(\.[\w.-]+):{port}"
        if domain := re.fullmatch(pattern, address(dialed_url)):
            qualified[member[0]] = f"{scheme}://{pod}.{service}{domain[1]}:{port}"
    return qualified


def format_url_errors(reasons: Mapping[str, str]) -> str:
    """Join the connection error of each URL into one message, without repeating a URL."""
    errors = []
    for url, reason in (map(hide_url_secrets, each) for each in reasons.items()):
        detail = reason.removeprefix(f"{url}: ").removeprefix(f"{without_scheme(url)}: ")
        errors.append(f"{url}: {detail}")
    return "; ".join(errors)


@lru_cache(maxsize=1024)
def address(url: str) -> str:
    """Return what identifies a node in a URL. A cluster that enables TLS changes only schemes."""
    return without_scheme(normalize_url(url))


def without_scheme(url: str) -> str:
    """Return what follows the scheme of ``url``, as it is written."""
    return url.partition("://")[2]
