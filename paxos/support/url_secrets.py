"""The removal of secrets from the URLs in log lines, error messages and status reports.

The URL of a custom transport, or of a reverse proxy, may have a password or a token.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

_URL = re.compile(
    r"\b(?!(?:https?|tcp|tls)://)(?P<scheme>[a-z][a-z\d+.-]{0,31}://)(?P<user>[^/?#\s]*@)?"
    r"(?P<address>[^?#\s,]*)"
    # The query ends before the next URL of a list, or before the punctuation that ends its word.
    r"""(?P<query>[?#]\S*?(?=,[\w+.-]{1,32}://|[:;,.)\]'"]{0,4}(?:\s|$)))?""",
    re.IGNORECASE,
)


def hide_url_secrets(text: str) -> str:
    """Replace the credentials and the query of each URL in ``text`` with ``***``.

    HTTP URLs stay as they are, because no node has one, and an application's error may need its
    query. So do TCP and TLS URLs, which can have neither part: their errors must show the mistake.
    """
    return _URL.sub(_hide, text) if "://" in text else text


def without_url_secrets(document: Any) -> Any:
    """Apply ``hide_url_secrets`` to every text in nested mappings, lists and tuples."""
    if isinstance(document, str):
        return hide_url_secrets(document)
    if isinstance(document, Mapping):
        return dict(map(without_url_secrets, document.items()))
    if isinstance(document, list | tuple):
        make = getattr(document, "_make", type(document))  # a named tuple keeps its class
        return make(map(without_url_secrets, document))
    return document


def _hide(url: re.Match[str]) -> str:
    user, query = "***@" if url["user"] else "", "?***" if url["query"] else ""
    return f"{url['scheme']}{user}{url['address']}{query}"
