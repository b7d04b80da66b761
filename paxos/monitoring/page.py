"""The dashboard's HTML page, whose script polls ``/status.json``, and its security policy."""

from __future__ import annotations

import re
from base64 import b64encode
from hashlib import sha256
from importlib.resources import files

from paxos.monitoring.http import Page


def load_page() -> Page:
    """Read ``cluster.html``. The page contains no data, so it is the same for every request."""
    html = files(__package__).joinpath("cluster.html").read_bytes()
    return Page(200, html, "text/html; charset=utf-8", _build_csp(html.decode()))


def _build_csp(html: str) -> str:
    """Return a Content Security Policy that allows only the inline code and same-origin fetches."""
    hash_sources = {
        part: " ".join(
            f"'sha256-{b64encode(sha256(text.encode()).digest()).decode()}'"
            for text in re.findall(f"<{part}>(.*?)</{part}>", html, re.DOTALL)
        )
        for part in ("script", "style")
    }
    return (
        f"default-src 'none'; connect-src 'self'; script-src {hash_sources['script']};"
        f" style-src {hash_sources['style']}; frame-ancestors 'none'"
    )
