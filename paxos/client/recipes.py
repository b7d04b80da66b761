"""The recipes that a client offers to trio and asyncio programs, by name."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

from statemachines.recipes import SECONDS

if TYPE_CHECKING:
    from paxos.fleet.fleet import Fleet
    from paxos.fleet.rollouts import Rollouts
    from paxos.fleet.schemas import Schemas
    from paxos.fleet.sites import FleetClient
    from paxos.fleet.validating_config import ValidatingConfig
    from statemachines.edge_config.json_client import ConfigStore
    from statemachines.recipes.counter import Counter
    from statemachines.recipes.lease import Lease
    from statemachines.recipes.lock import Election, Lock
    from statemachines.recipes.protocols import RecipeClient
    from statemachines.recipes.queue import Queue
    from statemachines.recipes.registry import Registry
    from statemachines.recipes.semaphore import Semaphore


class OffersRecipes:
    """Part of a client whose methods are awaited. Loads what is asked for: most need little."""

    @cached_property
    def config(self: RecipeClient) -> ConfigStore:
        """The configuration store, which a cluster hosts as state machine "config"."""
        from statemachines.edge_config.json_client import ConfigStore

        return ConfigStore(self)

    @property
    def checked_config(self: RecipeClient) -> ValidatingConfig:
        """The configuration store, whose changes are first checked by ``schemas``: keep it."""
        from paxos.fleet.validating_config import ValidatingConfig

        return ValidatingConfig(self)

    @property
    def schemas(self: RecipeClient) -> Schemas:
        """What values must look like, by prefix."""
        from paxos.fleet.schemas import Schemas

        return Schemas(self)

    @property
    def fleet(self: FleetClient) -> Fleet:
        """The sites of the cluster: what each runs, and how it is."""
        from paxos.fleet.fleet import Fleet

        return Fleet(self)

    @property
    def rollouts(self: FleetClient) -> Rollouts:
        """Changes that reach a few sites first, and the others once those are well."""
        from paxos.fleet.rollouts import Rollouts

        return Rollouts(self)

    def lease(self: RecipeClient, seconds: float = SECONDS) -> Lease:
        """Return a lease, to be had for a block: keys that are put with it go when it is over."""
        from statemachines.recipes.lease import Lease

        return Lease(self, seconds)

    def lock(
        self: RecipeClient,
        name: str,
        *,
        shared: bool = False,
        seconds: float = SECONDS,
        wait: float | None = None,
    ) -> Lock:
        """Return the lock called ``name``, to be held for a block.

        Args:
            name: What is locked.
            shared: Hold it beside others who share, as readers do.
            seconds: How long others wait if this process dies.
            wait: How long to wait for it at most, in seconds; then it is a TimeoutError.
        """
        from statemachines.recipes.lock import Lock

        return Lock(self, name, shared=shared, seconds=seconds, wait=wait)

    def elected(
        self: RecipeClient,
        name: str,
        value: object = "",
        *,
        seconds: float = SECONDS,
        wait: float | None = None,
    ) -> Election:
        """Return the office called ``name``: to be elected for a block, or to ask who is.

        Args:
            name: The office.
            value: What others are told of this process while it is elected, like its address.
            seconds: How long the office is empty if this process dies.
            wait: How long to wait to be elected at most, in seconds; then it is a TimeoutError.
        """
        from statemachines.recipes.lock import Election

        return Election(self, name, owner=value, seconds=seconds, wait=wait)

    def semaphore(
        self: RecipeClient,
        name: str,
        places: int,
        *,
        seconds: float = SECONDS,
        wait: float | None = None,
    ) -> Semaphore:
        """Return one of ``places`` places, to be had for a block; the rest as for ``lock``."""
        from statemachines.recipes.semaphore import Semaphore

        return Semaphore(self, name, places, seconds=seconds, wait=wait)

    async def meet(
        self: RecipeClient,
        name: str,
        size: int,
        *,
        seconds: float = SECONDS,
        wait: float | None = None,
    ) -> None:
        """Wait until ``size`` callers have come: a barrier. The next ones wait for each other.

        Args:
            name: What they wait for.
            size: How many; the same for all of them.
            seconds: How long one is counted that died meanwhile.
            wait: How long to wait for the others at most, in seconds; then it is a TimeoutError.
        """
        from statemachines.recipes.barrier import meet

        await meet(self, name, size, seconds=seconds, wait=wait)

    def counter(self: RecipeClient, name: str) -> Counter:
        """Return the counter called ``name``."""
        from statemachines.recipes.counter import Counter

        return Counter(self, name)

    def queue(self: RecipeClient, name: str) -> Queue:
        """Return the queue called ``name``."""
        from statemachines.recipes.queue import Queue

        return Queue(self, name)

    def registry(self: RecipeClient, name: str) -> Registry:
        """Return the registry called ``name``: who is there now, and how to reach each."""
        from statemachines.recipes.registry import Registry

        return Registry(self, name)
