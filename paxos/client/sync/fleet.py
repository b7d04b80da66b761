"""Blocking versions of the fleet APIs: site status, rollouts and schemas."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from paxos.client.client import LevelName
from paxos.client.sync.wrappers import AsyncAdapter, SyncWrapper, T_co, synchronous
from paxos.core.client_events import Outcome
from paxos.fleet import fleet, rollouts, schemas

if TYPE_CHECKING:
    from paxos.client.sync.client import Client


class _FleetAdapter(AsyncAdapter):
    """An ``AsyncAdapter`` that also has ``read_many``, which the fleet APIs need."""

    async def read_many(
        self, machine: str, queries: Sequence[bytes], *, level: LevelName = "linearizable"
    ) -> list[Outcome]:
        """Call ``Client.read_many``."""
        return self._client.read_many(machine, queries, level=level)


class _FleetWrapper(SyncWrapper[T_co]):
    """A blocking wrapper that creates its async object from a blocking client."""

    _async_class: Callable[[_FleetAdapter, str], T_co]

    def __init__(self, client: Client, machine: str = "config") -> None:
        super().__init__(self._async_class(_FleetAdapter(client), machine))


class Fleet(_FleetWrapper[fleet.Fleet]):
    """The status of a cluster's sites.

    Args:
        client: The blocking client.
        machine: The state machine name of the configuration store.
    """

    _async_class = fleet.Fleet

    sites = synchronous(fleet.Fleet.sites)
    report = synchronous(fleet.Fleet.report)
    forget = synchronous(fleet.Fleet.forget)


class Rollouts(_FleetWrapper[rollouts.Rollouts]):
    """The staged rollouts of a cluster.

    Args:
        client: The blocking client.
        machine: The state machine name of the configuration store.
    """

    _async_class = rollouts.Rollouts

    start = synchronous(rollouts.Rollouts.start)
    drive = synchronous(rollouts.Rollouts.drive)
    get = synchronous(rollouts.Rollouts.get)
    list = synchronous(rollouts.Rollouts.list)
    health = synchronous(rollouts.Rollouts.health)
    kept = synchronous(rollouts.Rollouts.kept)
    pause = synchronous(rollouts.Rollouts.pause)
    resume = synchronous(rollouts.Rollouts.resume)
    rollback = synchronous(rollouts.Rollouts.rollback)
    forget = synchronous(rollouts.Rollouts.forget)


class Schemas(_FleetWrapper[schemas.Schemas]):
    """The schemas of a cluster, by key prefix.

    Args:
        client: The blocking client.
        machine: The state machine name of the configuration store.
    """

    _async_class = schemas.Schemas

    set = synchronous(schemas.Schemas.set)
    try_out = synchronous(schemas.Schemas.try_out)
    misfits = synchronous(schemas.Schemas.misfits)
    get = synchronous(schemas.Schemas.get)
    list = synchronous(schemas.Schemas.list)
    remove = synchronous(schemas.Schemas.remove)
