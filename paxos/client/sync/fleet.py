"""What belongs to a fleet, for plain threads: the same classes, whose methods return when done."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from paxos.client.client import LevelName
from paxos.client.sync.wrappers import AtOnce, Port, at_once
from paxos.core.client_events import Outcome
from paxos.fleet import fleet, rollouts, schemas

if TYPE_CHECKING:
    from paxos.client.sync.client import Client


class _FleetPort(Port):
    """The blocking client, as the fleet wants it."""

    async def read_many(
        self, machine: str, queries: Sequence[bytes], *, level: LevelName = "linearizable"
    ) -> list[Outcome]:
        """Do what ``Client.read_many`` does."""
        return self._client.read_many(machine, queries, level=level)


class Fleet(AtOnce[fleet.Fleet]):
    """The sites of a cluster.

    Args:
        client: The connection.
        machine: The name under which the cluster hosts the configuration.
    """

    def __init__(self, client: Client, machine: str = "config") -> None:
        super().__init__(fleet.Fleet(_FleetPort(client), machine))

    sites = at_once(fleet.Fleet.sites)
    report = at_once(fleet.Fleet.report)
    forget = at_once(fleet.Fleet.forget)


class Rollouts(AtOnce[rollouts.Rollouts]):
    """The rollouts of a cluster.

    Args:
        client: The connection.
        machine: The name under which the cluster hosts the configuration.
    """

    def __init__(self, client: Client, machine: str = "config") -> None:
        super().__init__(rollouts.Rollouts(_FleetPort(client), machine))

    start = at_once(rollouts.Rollouts.start)
    drive = at_once(rollouts.Rollouts.drive)
    get = at_once(rollouts.Rollouts.get)
    list = at_once(rollouts.Rollouts.list)
    health = at_once(rollouts.Rollouts.health)
    kept = at_once(rollouts.Rollouts.kept)
    pause = at_once(rollouts.Rollouts.pause)
    resume = at_once(rollouts.Rollouts.resume)
    rollback = at_once(rollouts.Rollouts.rollback)
    forget = at_once(rollouts.Rollouts.forget)


class Schemas(AtOnce[schemas.Schemas]):
    """The schemas of a cluster, by prefix.

    Args:
        client: The connection.
        machine: The name under which the cluster hosts the configuration.
    """

    def __init__(self, client: Client, machine: str = "config") -> None:
        super().__init__(schemas.Schemas(Port(client), machine))

    set = at_once(schemas.Schemas.set)
    try_out = at_once(schemas.Schemas.try_out)
    misfits = at_once(schemas.Schemas.misfits)
    get = at_once(schemas.Schemas.get)
    list = at_once(schemas.Schemas.list)
    remove = at_once(schemas.Schemas.remove)
