"""URLs of nodes as people write them: which two are one address.

Knows no names: ``localhost`` and ``127.0.0.1`` are two, for they need not be one everywhere.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from urllib.parse import urlsplit


def plain(url: str) -> str:
    """Return ``url`` without what makes no difference: capitals, and a slash at the end."""
    try:
        parts = urlsplit(url.strip())
    except ValueError:
        return url  # whoever dials it says what is wrong with it
    return f"{parts.scheme}://{parts.netloc.lower()}{parts.path.rstrip('/')}"


def distinct(urls: Iterable[str]) -> tuple[str, ...]:
    """Return each address once, in order, as it was written first."""
    found: dict[str, str] = {}
    for url in urls:
        found.setdefault(plain(url), url)
    return tuple(found.values())


def troubles_text(reasons: Mapping[str, str]) -> str:
    """Return why there was no answer at each URL. A reason may name its URL already."""
    return "; ".join(f"{url}: {why.removeprefix(f'{url}: ')}" for url, why in reasons.items())
