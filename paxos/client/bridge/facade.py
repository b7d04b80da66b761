"""The base class of the asyncio and blocking clients."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from paxos.client.argument_checks import validate_payloads
from paxos.client.bookmark import current_bookmark, note_unknown_outcome
from paxos.client.bridge.requests import CommandTarget, QueryTarget
from paxos.client.client import Callback, LevelName
from paxos.client.freshness import make_linearizable, resolve_consistency
from paxos.core.client.events import Refused

if TYPE_CHECKING:
    from paxos.client.bridge.thread import ClientThread
    from paxos.client.leases import Leases
    from paxos.core.client.events import Failed, Refused, Unknown
from paxos.core.errors import PaxosError
from paxos.core.ids import Slot


class ClientFacade(ABC):
    """The properties and methods that do not wait, and so are the same in both facades.

    The asyncio client runs callbacks in the asyncio loop. The blocking client runs them in the
    client thread, where they must not make blocking client calls, because that would deadlock.
    """

    __slots__ = ()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The URLs that the client was opened with, without duplicates."""
        return self._client_thread().client.endpoints

    @property
    def cluster(self) -> str:
        """The cluster ID. If none was configured, it is empty until the first handshake."""
        return self._client_thread().client.cluster

    @property
    def urls(self) -> tuple[str, ...]:
        """All known replica URLs: the configured ones, then those learned from the cluster."""
        return self._client_thread().client.urls

    @property
    def connected_to(self) -> str | None:
        """The URL of the current connection, or None if there is none."""
        return self._client_thread().client.connected_to

    @property
    def seen_through(self) -> Slot:
        """The highest slot reflected in any response so far."""
        return self._client_thread().client.seen_through

    @property
    def leases(self) -> Leases:
        """The client's lease keeper, which runs in the client thread."""
        return self._client_thread().client.leases

    def error(self, outcome: Failed | Refused | Unknown) -> PaxosError:
        """Return the exception that ``submit`` raises for ``outcome``."""
        return self._client_thread().client.error(outcome)

    def submit_nowait(
        self,
        machine: str,
        commands: Sequence[bytes],
        callback: Callback,
        *,
        timeout: float | None = None,
    ) -> None:
        """Submit commands without waiting. ``callback`` gets each one's index and outcome."""
        commands = validate_payloads(machine, commands, "command")
        self._enqueue_many(CommandTarget(machine, timeout, raw_outcomes=True), commands, callback)
        if (bookmark := current_bookmark()) is not None:
            bookmark.add_client(self._client_thread().client)
            note_unknown_outcome()

    def read_nowait(
        self,
        machine: str,
        queries: Sequence[bytes],
        callback: Callback,
        *,
        level: LevelName = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> None:
        """Send queries without waiting. ``callback`` is called as in ``submit_nowait``."""
        queries = validate_payloads(machine, queries, "query")
        consistency = resolve_consistency(level, max_age)
        bookmark = current_bookmark()
        if bookmark and bookmark.is_ahead(self._client_thread().client, machine, consistency):
            consistency = make_linearizable(consistency)
        self._enqueue_many(
            QueryTarget(machine, timeout, consistency, raw_outcomes=True), queries, callback
        )

    @abstractmethod
    def _client_thread(self) -> ClientThread:
        """Return the thread that runs the trio client for this process."""

    @abstractmethod
    def _enqueue_many(
        self, target: CommandTarget | QueryTarget, items: Sequence[bytes], callback: Callback
    ) -> None: ...


def invoke_callback(
    callback: Callback, position: int, value: Any, error: BaseException | None
) -> None:
    """Pass the outcome of the request at ``position`` to ``callback``."""
    callback(position, value if error is None else Refused(str(error)))
