"""The removal of secrets from the URLs in log lines and error messages.

The URL of a custom transport, or of a reverse proxy, may have a password or a token.
"""

from __future__ import annotations

import re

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


def _hide(url: re.Match[str]) -> str:
    user, query = "***@" if url["user"] else "", "?***" if url["query"] else ""
    return f"{url['scheme']}{user}{url['address']}{query}"
