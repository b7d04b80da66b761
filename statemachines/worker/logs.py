"""Delivery of the lines that running tasks log, in batches; see ``statemachines.task_log.logs``.

Logging never blocks or fails a task. Lines that the task log would not retain are dropped here.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import Final

import trio

from paxos.core.state_machine import CommandFailed
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import LOG_BYTES_MAX
from statemachines.task_log.logs import last_lines
from statemachines.task_log.responses import Claim, TaskUnknown, TokenInvalid
from statemachines.worker.events import ConnectivityTracker, Notifier, Observer, WorkerEvent

SEND_INTERVAL_S: Final = 0.5
"""The time between two batches, because each is a replicated write."""

FLUSH_TIMEOUT_S: Final = 2.0
"""How long an attempt's report waits for its last lines. The result matters more than they do."""

MESSAGE_BYTES_MAX: Final = LOG_BYTES_MAX // 2
"""The size of one message. A log drops whole lines, so it could not keep a very long one."""


def encode_message(message: str) -> bytes:
    """Return a message as whole lines of UTF-8, within the size limit."""
    data = message.removesuffix("\n").encode(errors="replace")
    if len(data) > MESSAGE_BYTES_MAX:
        kept = data[:MESSAGE_BYTES_MAX].decode(errors="ignore")
        data = f"{kept}[the rest of this message was dropped]".encode()
    return data + b"\n"


class LogSender:
    """The unsent lines of one worker's claims. Create it in the worker's event loop."""

    def __init__(
        self, log: TaskLogClient, connectivity: ConnectivityTracker, on_event: Observer
    ) -> None:
        self._log = log
        self._connectivity = connectivity
        self._on_event = on_event
        self._trio_token = trio.lowlevel.current_trio_token()
        self._notifier = Notifier()
        self._lock = threading.Lock()  # guards the buffers, which any thread appends to
        self._buffers: dict[int, _Buffer] = {}  # by token, for each open claim
        self._last_refusal = ""

    def open(self, claim: Claim) -> None:
        """Accept lines for a claim, until ``close``."""
        self._buffers[claim.token] = _Buffer(claim)

    def close(self, token: int) -> None:
        """Discard a claim's unsent lines, and those of a function that outlives it."""
        del self._buffers[token]

    def write(self, token: int, message: str) -> None:
        """Queue a message. This is thread-safe."""
        if (buffer := self._buffers.get(token)) is None:
            return
        lines = encode_message(message)
        with self._lock:
            was_empty = not buffer.unsent
            buffer.unsent = last_lines(buffer.unsent + lines)
            buffer.end += len(lines)
        if was_empty:
            with suppress(trio.RunFinishedError):
                self._trio_token.run_sync_soon(self._notifier.notify, idempotent=True)

    async def flush(self, token: int) -> None:
        """Try to deliver a claim's lines. Its report ends the claim, so that must follow."""
        buffer = self._buffers[token]
        if buffer.unsent and self._connectivity.is_connected:
            with trio.move_on_after(FLUSH_TIMEOUT_S):
                await self._send(buffer)

    async def run(self) -> None:
        """Deliver the queued lines, until cancelled."""
        while True:
            await self._notifier.wait()
            while any(each.unsent for each in self._buffers.values()):
                await trio.sleep(SEND_INTERVAL_S)  # first, so that a short task sends only once
                async with trio.open_nursery() as nursery:
                    for buffer in self._buffers.values():
                        if buffer.unsent:
                            nursery.start_soon(self._send, buffer)

    async def _send(self, buffer: _Buffer) -> None:
        """Send the unsent lines. Two calls may overlap, because an append is idempotent."""
        with self._lock:
            text, end = buffer.unsent, buffer.end
        task_id, token = buffer.claim.task.id, buffer.claim.token
        try:
            await self._connectivity.call_with_retry(
                self._log.append_log, task_id, token, end - len(text), text
            )
        except TokenInvalid, TaskUnknown:
            pass  # the claim is lost, which the next renewal reports
        except CommandFailed as error:
            if self._last_refusal != str(error):
                self._last_refusal = str(error)
                self._on_event(WorkerEvent("refused", task_id, token, f"a log is dropped: {error}"))
        with self._lock:
            newer_bytes = buffer.end - end
            buffer.unsent = buffer.unsent[max(0, len(buffer.unsent) - newer_bytes) :]


class _Buffer:
    """The end of a claim's output: ``unsent`` ends at the byte offset ``end``."""

    __slots__ = ("claim", "end", "unsent")

    def __init__(self, claim: Claim) -> None:
        self.claim = claim
        self.unsent = b""
        self.end = 0
