"""The blocking client and its configuration store, for any number of threads."""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from functools import partial, update_wrapper
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Self, TypeVar, cast, overload

from paxos.client.argument_checks import check_one
from paxos.client.bridge.callbacks import CallsBack, call_back
from paxos.client.bridge.requests import (
    NOWHERE,
    Call,
    Commands,
    Many,
    Queries,
    Told,
    commands_to,
    queries_to,
)
from paxos.client.bridge.thread import ClientThread, Opening
from paxos.client.client import Answer, Callback, LevelName
from paxos.client.client import Client as TrioClient
from paxos.client.freshness import freshness
from paxos.client.leases import Leases
from paxos.client.recipes import OffersRecipes, call_barrier
from paxos.client.sync import recipes
from paxos.client.sync.wrappers import Each, Port, SyncWrapper, finished, offered, synchronous
from paxos.core.client_events import Done, Outcome
from paxos.core.ids import Slot
from paxos.errors import RequestRefused
from statemachines.edge_config.json_client import Change, ConfigStore
from statemachines.recipes import SECONDS

if TYPE_CHECKING:
    from paxos.client.sync.fleet import Fleet, Rollouts, Schemas


P = ParamSpec("P")

R = TypeVar("R")


def _there(
    method: Callable[Concatenate[TrioClient, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[Client, P], R]:
    """Return a method that has the trio client do it: the same arguments, results and errors."""

    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> R:
        instead = partial(Call, lambda client: method(client, *args, **kwargs))
        return cast(R, self._here().outcome(NOWHERE, b"", instead))

    update_wrapper(call, method)  # for help() and the like
    return call


class Client(CallsBack):
    """Has the methods of the trio client, for any thread: each returns when the request has ended.

    Made by ``open_client`` and ``open_local``. An interrupted call (Ctrl-C) ends as a cancelled one
    of the trio client does: its command is applied once or never.
    """

    def __init__(self, opening: Opening, *, reopens: bool = True) -> None:
        self._opening = opening
        self._reopens = reopens
        self._closed = False
        # By process: a fork leaves the child a copy of this, and none of the threads in it.
        self._threads = {os.getpid(): ClientThread(opening, alone=reopens)}
        self._threads[os.getpid()].started.result()
        weakref.finalize(self, _stop, self._threads).atexit = False  # there, ``thread`` does it

    def close(self) -> None:
        """End what other threads wait for, and the connection. May be called again.

        Raises:
            PaxosError: What ended the client before, if it was not this.
        """
        self._closed = True
        thread = self._threads.get(os.getpid())
        if thread is not None:
            thread.stop()
            thread.ended.result()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The URLs this client was given, each once."""
        return self._here().client.endpoints

    @property
    def cluster(self) -> str:
        """The id of the cluster, as given or as the first replica said; empty before."""
        return self._here().client.cluster

    @property
    def seen_through(self) -> Slot:
        """The highest slot that any answer so far reflected."""
        return self._here().client.seen_through

    @property
    def config(self) -> Config:
        """The configuration store, which a cluster hosts as state machine "config"."""
        return Config(self)

    @property
    def checked_config(self) -> Config:
        """The configuration store, whose changes are first checked by ``schemas``: keep it."""
        from paxos.fleet.validating_config import ValidatingConfig

        return Config(self, store=ValidatingConfig)

    @property
    def schemas(self) -> Schemas:
        """What values must look like, by prefix."""
        from paxos.client.sync.fleet import Schemas

        return Schemas(self)

    @property
    def fleet(self) -> Fleet:
        """The sites of the cluster: what each runs, and how it is."""
        from paxos.client.sync.fleet import Fleet

        return Fleet(self)

    @property
    def rollouts(self) -> Rollouts:
        """Changes that reach a few sites first, and the others once those are well."""
        from paxos.client.sync.fleet import Rollouts

        return Rollouts(self)

    lease = offered(OffersRecipes.lease, recipes.Lease)
    lock = offered(OffersRecipes.lock, recipes.Lock)
    elected = offered(OffersRecipes.elected, recipes.Election)
    semaphore = offered(OffersRecipes.semaphore, recipes.Semaphore)
    meet = offered(OffersRecipes.meet, finished)
    counter = offered(OffersRecipes.counter, recipes.Counter)
    queue = offered(OffersRecipes.queue, recipes.Queue)
    registry = offered(OffersRecipes.registry, recipes.Registry)

    @overload
    def barrier(
        self, name: str, count: int, *, seconds: float = SECONDS, wait: float | None = None
    ) -> None: ...

    @overload
    def barrier(self, *, timeout: float | None = None) -> Slot: ...

    def barrier(  # noqa: D417 - ``timeout`` is only for backward compatibility
        self,
        name: str | None = None,
        count: int | None = None,
        *,
        seconds: float = SECONDS,
        wait: float | None = None,
        timeout: float | None = None,
    ) -> Slot | None:
        """Wait at the distributed barrier ``name`` until ``count`` callers have arrived.

        The barrier is reusable: the next ``count`` callers form a new group.

        Args:
            name: The barrier's name.
            count: The group size, from 1 to 128. All callers must pass the same value.
            seconds: The lease duration. A caller that dies while waiting is counted for this long.
            wait: The maximum time to wait, in seconds. None waits indefinitely.

        Raises:
            TimeoutError: The group was still incomplete after ``wait`` seconds.
            LeaseLost: The caller's lease expired before the group was complete.
        """
        return finished(call_barrier(Port(self), name, count, seconds, wait, timeout))

    # Those that programs call most: these cost no task in the client's thread.

    def submit(self, machine: str, command: bytes, *, timeout: float | None = None) -> Done:
        """Have one command applied, exactly once; see the trio client's ``submit``."""
        check_one(machine, command, "command")
        done: Done = self._here().outcome(commands_to(machine, timeout), command)
        return done

    def read(
        self,
        machine: str,
        query: bytes,
        *,
        level: LevelName = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> Answer:
        """Ask a state machine; see the trio client's ``read``."""
        check_one(machine, query, "query")
        wanted = freshness(level, max_age)
        thread = self._here()
        if max_age and (here := thread.read_here(machine, query, max_age)) is not None:
            return here
        answer: Answer = thread.outcome(queries_to(machine, timeout, wanted), query)
        return answer

    def submit_many(
        self, machine: str, commands: Sequence[bytes], *, timeout: float | None = None
    ) -> list[Outcome]:
        """Have several commands applied, in order; see the trio client's ``submit_many``."""
        if not len(commands):
            return []
        instead = partial(Many, commands_to(machine, timeout), commands)
        return cast("list[Outcome]", self._here().outcome(NOWHERE, b"", instead))

    read_many = _there(TrioClient.read_many)
    watch_once = _there(TrioClient.watch_once)
    read_barrier = _there(TrioClient.read_barrier)
    status = _there(TrioClient.status)
    members_status = _there(TrioClient.members_status)
    explain = _there(TrioClient.explain)
    governing = _there(TrioClient.governing)
    reconfigure = _there(TrioClient.reconfigure)
    transfer_leader = _there(TrioClient.transfer_leader)
    take_snapshot = _there(TrioClient.take_snapshot)
    backup = _there(TrioClient.backup)
    wait_for_cleanup = _there(TrioClient.wait_for_cleanup)

    def execute(self, machine: str, command: bytes) -> tuple[Slot, bytes]:
        """As ``submit``: the slot and the result."""
        done = self.submit(machine, command)
        return done.slot, done.data

    def query(
        self,
        machine: str,
        query: bytes,
        level: LevelName = "linearizable",
        max_age: float | None = None,
    ) -> tuple[Slot, bytes]:
        """As ``read``: the slot and the answer."""
        return self.read(machine, query, level=level, max_age=max_age)

    @property
    def leases(self) -> Leases:
        """What renews the leases of this client, in its thread; see the trio client's."""
        return self._here().client.leases

    # --- there and back ---------------------------------------------------------------------------

    def _here(self) -> ClientThread:
        """Return this process's thread; start one if this process was forked from the first."""
        thread = self._threads.get(process := os.getpid())
        if thread is None:
            if self._closed:
                raise RequestRefused("the client is closed")
            if not self._reopens:
                raise RuntimeError(
                    f"the cluster of this client is in the memory of process"
                    f" {next(iter(self._threads))}, and this is process {process}, forked from it"
                )
            # No lock: another thread may have held it when the process was forked.
            mine = ClientThread(self._opening, alone=True)
            thread = self._threads.setdefault(process, mine)
            if thread is not mine:
                mine.stop()
            thread.started.result()
        return thread

    def _begin_many(
        self, to: Commands | Queries, items: Sequence[bytes], callback: Callback
    ) -> None:
        thread = self._here()
        for position, item in enumerate(items):
            thread.hand_over(Told(to, item, partial(call_back, callback, position)))
        thread.wake()


def _stop(threads: Mapping[int, ClientThread]) -> None:
    for thread in threads.values():
        thread.stop()


# --- the configuration store ----------------------------------------------------------------------


class Config(SyncWrapper[ConfigStore]):
    """The configuration store: the methods of ``ConfigStore``, for any thread.

    Args:
        client: The connection.
        machine: The name under which the cluster hosts the store.
        store: Its class.
    """

    def __init__(
        self, client: Client, machine: str = "config", store: type[ConfigStore] = ConfigStore
    ) -> None:
        super().__init__(store(Port(client), machine))

    put = synchronous(ConfigStore.put)
    get = synchronous(ConfigStore.get)
    delete = synchronous(ConfigStore.delete)
    list = synchronous(ConfigStore.list)
    effective = synchronous(ConfigStore.effective)
    compare_and_set = synchronous(ConfigStore.compare_and_set)
    transaction = synchronous(ConfigStore.transaction)

    def watch(self, prefix: str = "", *, after: int | None = None) -> Iterator[Change]:
        """Iterate over changes; see ``ConfigStore.watch``. Closing the client ends the wait."""
        return Each(self._awaited.watch(prefix, after=after))
