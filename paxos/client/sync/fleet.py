"""Blocking versions of the fleet APIs: site status, rollouts and schemas."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from paxos.client.client import LevelName
from paxos.client.sync.wrappers import Port, SyncWrapper, synchronous
from paxos.core.client_events import Outcome
from paxos.fleet import fleet, rollouts, schemas

if TYPE_CHECKING:
    from paxos.client.sync.client import Client


class _FleetPort(Port):
    """A ``Port`` that also has ``read_many``, which the fleet APIs need."""

    async def read_many(
        self, machine: str, queries: Sequence[bytes], *, level: LevelName = "linearizable"
    ) -> list[Outcome]:
        """Call ``Client.read_many``."""
        return self._client.read_many(machine, queries, level=level)


class Fleet(SyncWrapper[fleet.Fleet]):
    """The status of a cluster's sites.

    Args:
        client: The blocking client.
        machine: The state machine name of the configuration store.
    """

    def __init__(self, client: Client, machine: str = "config") -> None:
        super().__init__(fleet.Fleet(_FleetPort(client), machine))

    sites = synchronous(fleet.Fleet.sites)
    report = synchronous(fleet.Fleet.report)
    forget = synchronous(fleet.Fleet.forget)


class Rollouts(SyncWrapper[rollouts.Rollouts]):
    """The staged rollouts of a cluster.

    Args:
        client: The blocking client.
        machine: The state machine name of the configuration store.
    """

    def __init__(self, client: Client, machine: str = "config") -> None:
        super().__init__(rollouts.Rollouts(_FleetPort(client), machine))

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


class Schemas(SyncWrapper[schemas.Schemas]):
    """The schemas of a cluster, by key prefix.

    Args:
        client: The blocking client.
        machine: The state machine name of the configuration store.
    """

    def __init__(self, client: Client, machine: str = "config") -> None:
        super().__init__(schemas.Schemas(Port(client), machine))

    set = synchronous(schemas.Schemas.set)
    try_out = synchronous(schemas.Schemas.try_out)
    misfits = synchronous(schemas.Schemas.misfits)
    get = synchronous(schemas.Schemas.get)
    list = synchronous(schemas.Schemas.list)
    remove = synchronous(schemas.Schemas.remove)
