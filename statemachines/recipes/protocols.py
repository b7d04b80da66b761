"""The client interfaces that recipes need: lease renewal, timeouts and cancellation.

The trio, asyncio and blocking clients all implement them, so recipes depend on no event loop.
"""

# ruff: noqa: ASYNC109 - a timeout ends the request with an outcome, which a cancel scope cannot do

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from typing import Protocol

from statemachines.common.client import Level, MachineClient, Undo
from statemachines.edge_config.client import EdgeConfigClient

Renewed = Callable[[EdgeConfigClient, int], Awaitable[object]]
"""Rewrites an expired lease's keys under a new lease. It runs in the client's event loop."""


class Cleanup(Protocol):
    """Background work in the client's event loop; see ``RecipeClient.wait_for_cleanup``."""

    async def wait(self) -> None:
        """Wait until the work has finished. Call this only in the client's event loop."""


class KeptLease(Protocol):
    """A lease that the client renews until ``stop`` or ``drop`` is called. It is thread-safe."""

    @property
    def lease(self) -> int:
        """The lease ID."""

    @property
    def lost(self) -> bool:
        """Whether the lease may have expired. Once true, this stays true."""

    @property
    def seconds_left(self) -> float:
        """Seconds until the lease is lost unless it is renewed, or 0 if it is lost."""

    def when_lost(self, tell: Callable[[], object]) -> None:
        """Call ``tell`` in the client thread when the lease is lost (at once if already lost)."""

    def stop(self, ended: int) -> None:
        """Stop renewing. The caller has already revoked the lease with the ID ``ended``."""

    def drop(self) -> Cleanup:
        """Stop renewing, and revoke the lease as soon as the cluster is reachable."""


class LeaseKeeper(Protocol):
    """The keep-alive service that renews a client's leases in the background."""

    def now(self) -> float:
        """Return a monotonic time in seconds that includes system suspend."""

    def keep(
        self, machine: str, lease: int, seconds: float, sent: float, renewed: Renewed | None = None
    ) -> KeptLease:
        """Start renewing a lease.

        Args:
            machine: The state machine that granted the lease.
            lease: The lease ID.
            seconds: The lease duration.
            sent: When the grant request was sent, on the clock of ``now``.
            renewed: If given, an expired lease is replaced, and this function rewrites its keys
                under the new one. Such a lease is lost only when the client closes.
        """

    def undo(
        self, machine: str, attempt: Callable[[EdgeConfigClient], Awaitable[None]], what: str
    ) -> Cleanup:
        """Retry ``attempt`` in the client's own task until it succeeds or the client is closed.

        Args:
            machine: The state machine.
            attempt: An idempotent function that undoes a call that was cancelled or whose outcome
                is unknown.
            what: A description of ``attempt``. It appears in the warning that is issued if the
                client is closed before ``attempt`` succeeds.
        """


class Applied(Protocol):
    """The result of a command."""

    @property
    def slot(self) -> int:
        """The slot in which the command was applied."""

    @property
    def data(self) -> bytes:
        """The response."""


class RecipeClient(MachineClient, Protocol):
    """A client that supports leases and per-request timeouts."""

    async def submit(
        self, machine: str, command: bytes, *, timeout: float | None = None
    ) -> Applied:
        """Like ``execute``, with a timeout in seconds."""

    async def execute_or_undo(
        self, machine: str, command: bytes, undo: Undo, *, timeout: float | None = None
    ) -> tuple[int, bytes]:
        """Like ``UndoCapableClient.execute_or_undo``, with a timeout in seconds."""

    async def read(
        self,
        machine: str,
        query: bytes,
        *,
        level: Level = "linearizable",
        timeout: float | None = None,
    ) -> tuple[int, bytes]:
        """Like ``query``, with a timeout in seconds."""

    async def watch_once(
        self, machine: str, query: bytes, *, timeout: float | None = None
    ) -> tuple[int, bytes]:
        """Wait up to ``timeout`` seconds for a watch event."""

    @property
    def leases(self) -> LeaseKeeper:
        """The client's lease keeper."""

    async def wait_for_cleanup(self, cleanup: Cleanup) -> None:
        """Wait briefly for ``cleanup``, even in a cancelled task.

        If the cleanup has not finished by then, it continues in the background.
        """

    def cancelled_with(self, lease: KeptLease) -> AbstractContextManager[object]:
        """Return a context manager that cancels its body when the lease is lost.

        On exit, it suppresses that cancellation and no other. In a plain thread, it does nothing.
        """
