"""The node of development mode, which saves its whole state before anybody learns of a change.

Its log is in memory, so the saved state takes the log's place: a write is acknowledged only once
that state is durable. A command that never finishes, as when its debugger is killed, leaves no
trace, and cannot block the next start.

Only the code that ran a command can replay it, and after a save that code is gone. A snapshot at
shutdown would be cheaper, but reloaders and debuggers also kill their process.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from paxos.core.config import Governing
from paxos.core.events import AdminRequested, Event
from paxos.core.messages import AdminAnswer, Reconfigure, Status
from paxos.core.serving.executor import Executor
from paxos.net.handshake import HandshakeRefused
from paxos.net.poller import Poller
from paxos.runtime.debuggable_node import DebuggableNode
from paxos.runtime.disk.recovery import RecoveryResult
from paxos.runtime.setup import NodeSetup

_ALONE_REASON = (
    "this node is in development mode, so it stays a cluster of one. For a cluster, start every"
    " node on a new directory, without PAXOS_DEV"
)


class DevelopmentNode(DebuggableNode):
    """A node that passes each new state to ``save``, and refuses other members."""

    def __init__(
        self,
        setup: NodeSetup,
        recovery: RecoveryResult,
        poller: Poller,
        *,
        save: Callable[[Executor, tuple[Governing, ...]], None],
    ) -> None:
        super().__init__(setup, recovery, poller)
        self._save = save
        self._saved_through = -1
        self.has_saved = trio.Event()

    def _flush(self) -> None:
        executor = self._replica.executor
        # A start that fails, as on a busy port, must change nothing.
        if self._is_serving and (through := executor.applied_through) != self._saved_through:
            self._save(executor, self._setup.configurations.recorded(through))
            self._saved_through = through
            self.has_saved.set()
        super()._flush()

    def _handle(self, event: Event) -> None:
        if type(event) is AdminRequested and isinstance(event.request, Reconfigure):
            number, slot = event.request.number, self.applied_through
            refusal = AdminAnswer(number, Status.REFUSED, slot, _ALONE_REASON)
            self._buffer_response(event.client, refusal)
        else:
            super()._handle(event)

    def _answer_probe(self, body: bytes) -> bytes | None:
        raise HandshakeRefused(_ALONE_REASON)
