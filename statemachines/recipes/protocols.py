"""What recipes need of a client beside its requests: leases that are renewed, and an end to waits.

The port that recipes stand on and clients implement; it knows no event loop and no thread.
"""

# ruff: noqa: ASYNC109 - a timeout here ends a request with an outcome; a cancel scope could not

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from typing import Protocol

from statemachines.common.client import MachineClient
from statemachines.edge_config.client import EdgeConfigClient

Renewed = Callable[[EdgeConfigClient, int], Awaitable[object]]
"""Writes under a new lease what hung on the one before; awaited in the client's own task."""


class Cleanup(Protocol):
    """Work in the client's own task, for ``RecipeClient.wait_for_cleanup``."""

    async def wait(self) -> None:
        """Wait until it has ended. Only for the client's own event loop."""


class KeptLease(Protocol):
    """A lease that the client renews until it is told otherwise. Safe in any thread."""

    @property
    def lease(self) -> int:
        """Its number."""

    @property
    def lost(self) -> bool:
        """Whether it may be over. Once true, it stays so."""

    @property
    def seconds_left(self) -> float:
        """Time until it is lost, unless it is renewed first; 0 if it is lost."""

    def when_lost(self, tell: Callable[[], object]) -> None:
        """Have ``tell`` called once it is lost, in the client's thread; at once if it is."""

    def stop(self, ended: int) -> None:
        """Renew it no more: ``ended``, its number, is over."""

    def drop(self) -> Cleanup:
        """Renew it no more, and end it as soon as the cluster can be reached."""


class LeaseKeeper(Protocol):
    """What renews the leases of a client, from the client's own task."""

    def now(self) -> float:
        """Return seconds since some fixed moment, those that the machine slept included."""

    def keep(
        self,
        machine: str,
        lease: int,
        seconds: float,
        sent: float,
        renewed: Renewed | None = None,
    ) -> KeptLease:
        """Renew a lease from now on.

        Args:
            machine: The state machine that granted it.
            lease: Its number.
            seconds: Its length.
            sent: When it was asked for, by ``now``.
            renewed: Writes anew what hung on the lease after it was lost, under another one: such
                a lease is lost only if the client is closed.
        """

    def undo(
        self, machine: str, attempt: Callable[[EdgeConfigClient], Awaitable[None]], what: str
    ) -> Cleanup:
        """Retry ``attempt`` in the client's own task until it succeeds or the client is closed.

        Args:
            machine: The state machine.
            attempt: Undoes a call that was cancelled, or whose outcome is unknown. Idempotent.
            what: What it does, for the warning if the client is closed first.
        """


class RecipeClient(MachineClient, Protocol):
    """A connection to a cluster with leases."""

    async def watch_once(
        self, machine: str, query: bytes, *, timeout: float | None = None
    ) -> tuple[int, bytes]:
        """Wait until there is something to tell, but no longer than ``timeout`` seconds."""

    @property
    def leases(self) -> LeaseKeeper:
        """What renews its leases."""

    async def wait_for_cleanup(self, cleanup: Cleanup) -> None:
        """Wait briefly for ``cleanup``, even in a cancelled task. It continues afterwards."""

    def cancelled_with(self, lease: KeptLease) -> AbstractContextManager[object]:
        """Return a context whose body is cancelled when the lease is lost.

        Leaving it swallows that cancellation, and no other. Nothing can cancel a plain thread.
        """
