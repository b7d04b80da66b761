"""Headless Chromium for tests of HTML pages.

Tests inspect the DOM after the page's script has run.
"""

from __future__ import annotations

import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

CHROMIUM = shutil.which("chromium")
TIMEOUT_S = 60
ATTEMPTS = 2
"""Attempts per page: headless Chromium occasionally hangs, regardless of the page."""

needs_browser = pytest.mark.skipif(
    CHROMIUM is None, reason="chromium is not installed: nobody looks at the page"
)


@dataclass
class Browser:
    """Opens each page with a fresh profile."""

    directory: Path

    def document(self, html: str) -> str:
        """Return the document of a page after its script ran."""
        return self._run(html, "--dump-dom")

    def picture(self, html: str, size: str) -> bytes:
        """Return a screenshot of the page."""
        target = self.directory / "page.png"
        self._run(html, f"--screenshot={target}", f"--window-size={size}", "--hide-scrollbars")
        return target.read_bytes()

    def _run(self, html: str, *arguments: str) -> str:
        page = self.directory / "page.html"
        page.write_text(html, encoding="utf-8")
        return self.visit(page.as_uri(), *arguments)

    def visit(self, url: str, *arguments: str) -> str:
        """Open a URL and return the browser's output."""
        assert CHROMIUM is not None
        profile = self.directory / "profile"
        flags = (
            "--headless --no-sandbox --disable-gpu --disable-quic --no-first-run"
            " --disable-background-networking --disable-component-update --disable-sync"
            " --disable-dev-shm-usage"
        )
        command = [CHROMIUM, *flags.split(), f"--user-data-dir={profile}", *arguments]
        for left in reversed(range(ATTEMPTS)):
            try:
                done = subprocess.run(
                    [*command, url], capture_output=True, timeout=TIMEOUT_S, check=False
                )
                break
            except subprocess.TimeoutExpired:
                if not left:
                    raise
            finally:
                shutil.rmtree(profile, ignore_errors=True)
        assert done.returncode == 0, done.stderr.decode(errors="replace")
        return done.stdout.decode()
