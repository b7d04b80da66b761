"""A tab of headless Chromium that stays open, for pages that change while a test watches them.

It speaks the DevTools protocol over a pair of pipes, so the browser listens on no port.
"""

from __future__ import annotations

import base64
import json
import os
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from tests.browser import CHROMIUM
from tests.waiting import until

FLAGS = (
    "--headless --no-sandbox --disable-gpu --disable-quic --no-first-run --no-proxy-server"
    " --disable-background-networking --disable-component-update --disable-sync"
    " --disable-dev-shm-usage --hide-scrollbars --remote-debugging-pipe"
)


class Tab:
    """One tab. Only one task may use it at a time."""

    def __init__(self, browser: trio.Process) -> None:
        assert browser.stdin is not None
        assert browser.stdout is not None
        self._requests, self._responses = browser.stdin, browser.stdout
        self._buffer = b""
        self._last_id = 0
        self._session: dict[str, str] = {}

    async def attach(self) -> None:
        """Create the tab."""
        target = await self.call("Target.createTarget", url="about:blank")
        self._session = await self.call("Target.attachToTarget", **target, flatten=True)

    async def call(self, method: str, **parameters: object) -> dict[str, Any]:
        """Call a method of the DevTools protocol, and return its result."""
        self._last_id += 1
        request = {"id": self._last_id, "method": method, "params": parameters, **self._session}
        await self._requests.send_all(json.dumps(request).encode() + b"\0")
        while True:
            while b"\0" not in self._buffer:
                data = await self._responses.receive_some()
                assert data, "the browser has exited"
                self._buffer += data
            text, _, self._buffer = self._buffer.partition(b"\0")
            if (response := json.loads(text)).get("id") == self._last_id:
                assert "error" not in response, response
                return dict(response["result"])

    async def visit(self, url: str) -> None:
        """Load a page."""
        await self.call("Page.navigate", url=url)

    async def resize(self, width: int, height: int = 900) -> None:
        """Set the size of the viewport, in CSS pixels."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        await self.call("Emulation.setDeviceMetricsOverride", **size)

    async def evaluate(self, script: str) -> Any:
        """Return the value of a JavaScript expression."""
        response = await self.call(
            "Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True
        )
        assert "exceptionDetails" not in response, response
        return response["result"].get("value")

    async def text(self, selector: str = "body") -> str:
        """Return the visible text of the first match, or "" if there is none."""
        return str(await self.evaluate(f"document.querySelector({selector!r})?.innerText ?? ''"))

    async def wait_for(self, wanted: str, selector: str = "body") -> str:
        """Wait until the first match contains ``wanted``, and return all of its text."""
        shown = ""

        async def is_shown() -> bool:
            nonlocal shown
            shown = await self.text(selector)
            return wanted in shown

        try:
            await until(is_shown)
        finally:  # a test's own time limit cancels the wait, so an error could not say this
            print(f"waited for {wanted!r}, and saw {shown!r}")
        return shown

    async def picture(self) -> bytes:
        """Return a screenshot of the viewport as a PNG file."""
        return base64.b64decode((await self.call("Page.captureScreenshot"))["data"])


@asynccontextmanager
async def open_tab(directory: Path, url: str) -> AsyncIterator[Tab]:
    """Start a browser with a fresh profile below ``directory``, and load a page."""
    assert CHROMIUM is not None
    # Chromium reads requests from descriptor 3, and writes responses to descriptor 4.
    shell = ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >&2', "sh"]
    browser = await trio.lowlevel.open_process(
        [*shell, CHROMIUM, *FLAGS.split(), f"--user-data-dir={directory / 'profile'}"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,  # only complaints about the missing desktop
        process_group=0,
    )
    assert browser.stdio is not None
    async with browser.stdio:
        try:
            tab = Tab(browser)
            await tab.attach()
            await tab.resize(1100)
            await tab.visit(url)
            yield tab
        finally:
            os.killpg(browser.pid, signal.SIGKILL)
            with trio.CancelScope(shield=True):
                await browser.wait()
