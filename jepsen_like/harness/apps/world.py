"""``World``, through which a test starts its processes and switches the faults on."""

from __future__ import annotations

import inspect
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Sequence
from contextlib import asynccontextmanager
from typing import Any, TypeVar

import httpx

from jepsen_like.harness.apps.errors import is_unavailable
from jepsen_like.harness.apps.http import App, Server, ServiceClient
from jepsen_like.harness.apps.modules import Modules
from jepsen_like.harness.apps.run import AppRun
from jepsen_like.harness.apps.transfer import Transfer
from jepsen_like.world.process import Process
from jepsen_like.world.timers import Signal

R = TypeVar("R")

RESTART_DELAY_S = 1.0

SETTLE_S = 1.0
"""The pause after the faults, in which delayed requests arrive and a leader is elected."""

_POLL_INTERVAL_S = 0.05
_INSTANCES_MAX = 100


class World:
    """The simulated world of one run of an ``app_test``, which passes it to the test.

    Every process imports its own copy of your modules, and so has its own locks and caches. The
    arguments of its function, and the variables of an enclosing function, are shared: use them to
    observe it. A process that is killed runs again from the start.

    A module is yours if it is outside ``site-packages`` and the packages of ``pip --target``, or if
    its package imports ``paxos``. That includes the test's own file. Other libraries,
    ``os.environ`` and files are shared by all processes and runs. Each process has its own classes,
    so compare objects from different processes by their fields. The test warns if it gives one lock
    or cache, or one object with methods of your modules, to several processes.
    """

    def __init__(self, run: AppRun) -> None:
        self._run = run
        self._servers: list[str] = []

    @property
    def process_name(self) -> str:
        """The name of the calling process, such as ``web-2``. A restart keeps it."""
        return self._run.current.name

    async def serve(
        self, app: Callable[..., Any], *, instances: int = 3, name: str = "web"
    ) -> httpx.AsyncClient:
        """Start instances of an ASGI application, and wait for the end of their startup.

        If the application opens a node, its instances form the cluster.

        The load balancer picks a random instance for each request. To choose one, use a URL such as
        ``http://web-2/orders``. For a second user with other cookies, create
        ``httpx.AsyncClient(base_url="http://web")``. A fake of an outside service can be served
        under its host name, as in ``name="api.example.com"``. It can be killed, so keep its data in
        variables of the test.

        The status is 502 if the instance dies or is disconnected, 503 if none is up, and 504 after
        60 s. A route that raises one of the library's errors, a ``TimeoutError`` or an error of
        httpx answers 500. A streamed response that a fault cuts off raises ``httpx.ReadError``.
        Such a status must not hide a bug, so these fail the test:

        - Any other exception that leaves a route or a background task, even if the framework only
          logs it.
        - The status 500 after such an exception, even if a middleware has caught it, and any status
          from 500 on after it was logged as an error. To answer 500 on purpose, raise your
          framework's ``HTTPException``, with ``from None`` inside an ``except`` block. To wrap an
          error that faults cause, use ``raise ... from error``.
        - A response that a real server refuses: none at all, an invalid status or header, a body
          with the status 204 or 304, or one that differs from its ``Content-Length``.
        - An exception in a lifespan's shutdown. After a run without faults, one idle instance of
          each service shuts down.

        FastAPI, Starlette, Quart and Falcon need no setup. Litestar needs ``logging_config=None``,
        because its default logging starts a thread. For Django, serve the ``application`` of
        ``asgi.py``, and call the async client from a ``def`` view through ``async_to_sync``.
        Django's settings and app registry exist only once, so ``AppConfig.ready`` runs once, and
        modules with models belong in ``shared_modules``.

        Args:
            app: A module-level application, or a function that each instance calls to create one.
            instances: The number of processes. They are named ``web-1``, ``web-2`` and so on.
            name: The host name of their load balancer, for any ``httpx.AsyncClient``.

        Returns:
            A client of the load balancer, which needs no closing. If a fault strikes a request, the
            status is 502, 503 or 504, and the request may or may not have taken effect.

        Raises:
            TypeError: ``app`` is no ASGI application, or is one object for all instances.
            ValueError: ``instances`` is out of range, or ``name`` is invalid or in use.
        """
        run, services = self._run, self._run.balancer.services
        if not re.fullmatch(r"[a-z0-9][a-z0-9.-]*", name) or name in services:
            raise ValueError(f"name must be an unused host name in lower case, not {name!r}")
        is_factory = _is_factory(app)
        modules = run.read_modules()

        async def serve(transfer: Transfer) -> None:
            own: App = transfer(app)() if is_factory else transfer(app)
            if any(own is each for each in run.applications):
                raise TypeError(
                    "the instances would share this one application, with its locks and caches."
                    " Pass the function that creates it, as in world.serve(create_app), or a"
                    " module-level variable"
                )
            if not inspect.isfunction(own):
                run.applications.append(own)
            run.servers.append(server := Server(run, run.timeline, run.current, own))
            await server.run()

        names = self._start(name, instances, lambda: serve(self._make_transfer(modules)))
        services |= {name: names} | {each: [each] for each in names}
        self._servers += names
        await self._wait_until_up(names)
        return ServiceClient(run.balancer, name)

    def start(
        self, function: Callable[..., Awaitable[R]], *arguments: Any, instances: int = 1
    ) -> Awaitable[list[R]]:
        """Run an async function in new processes, which are named after it, like ``worker-1``.

        If the function opens a node, these instances form the cluster. If it raises an error that
        faults cause, such as ``OutcomeUnknown``, its process restarts. Any other fails the test.

        Returns:
            An awaitable for the results of all instances. A background process is not awaited.

        Raises:
            TypeError: ``function`` is not an async function.
            ValueError: ``instances`` is out of range.
        """
        _check_callable(function)
        modules = self._run.read_modules()
        results: _Results[R] = _Results()

        async def main() -> None:
            transfer = self._make_transfer(modules)
            call = transfer(function)(*map(transfer, arguments))
            if not inspect.isawaitable(call):
                raise TypeError(f"world.start needs an async function, and {function!r} is none")
            results.set(self._run.current, await call)

        name = getattr(getattr(function, "func", function), "__name__", "")
        name = re.sub(r"[^a-z0-9]+", "-", name.lower()).strip("-") or "process"
        results.names = self._start(name, instances, main)
        return results

    @asynccontextmanager
    async def faults(self) -> AsyncIterator[None]:
        """Inject faults during the block. On exit, end them and wait until all servers are up.

        Prepare data before the block, and check the outcome after it.

        The first run has no faults. Each of the others has up to four, which last from 0.3 to 20 s:

        - "delay" holds the messages to or from one process, while its timeouts and leases expire.
        - "disconnect" resets the connections of one process, and refuses new ones.
        - "partition" cuts a node off from the other nodes, but not from clients and HTTP requests.
        - "kill" ends a process or node, which restarts later. The test itself is never killed.
        - "power cut" ends one process or all nodes without closing their connections. They lose
          what they have not synced.
        - "stale read" gives every read with ``max_age`` the oldest answer that it may get. That
          comes from a replay of the log, so ``open_node`` needs factories in ``machines``.
        - "lost lease" kills a worker after a task has run, and before its report arrives. It
          strikes only workers that ``serve`` or ``start`` runs.

        The last two are drawn only if the first run has such reads or reports inside the block.

        Raises:
            RuntimeError: Another block is active.
        """
        nemesis = self._run.nemesis
        if nemesis.is_active:
            raise RuntimeError("world.faults() is already active: use one block around all tasks")
        nemesis.is_active = True
        try:
            yield
        finally:
            nemesis.heal()
        await self._wait_until_up(self._servers)
        await self._run.timers.sleep(SETTLE_S)

    def _make_transfer(self, modules: Modules) -> Transfer:
        transfer = Transfer(modules)
        self._run.current.data.hazards = transfer.hazards
        return transfer

    def _start(self, name: str, count: int, main: Callable[[], Awaitable[None]]) -> list[str]:
        run = self._run
        if type(count) is not int or not 1 <= count <= _INSTANCES_MAX:
            raise ValueError(f"instances must be from 1 to {_INSTANCES_MAX}, not {count!r}")
        first = 1 + sum(each.rpartition("-")[0] == name for each in run.instances)
        names = [f"{name}-{number}" for number in range(first, first + count)]

        async def supervise(process: Process) -> None:
            try:
                await main()
            except Exception as error:
                if process.is_dead or not is_unavailable(error):
                    raise
                run.timeline.add(process.name, f"exits with {error!r}, and is restarted")
                run.timers.call_later(RESTART_DELAY_S, lambda: run.restart(process.name))
            process.kill()

        run.start_instances(names, supervise)
        return names

    async def _wait_until_up(self, servers: Sequence[str]) -> None:
        while not all(map(self._run.balancer.is_up, servers)):
            await self._run.timers.sleep(_POLL_INTERVAL_S)


def _check_callable(function: object) -> None:
    if inspect.iscoroutine(function):
        function.close()
    if not callable(function):
        raise TypeError(
            f"pass an async function and its arguments, like world.start(pay, 10), not {function!r}"
        )


def _is_factory(app: Any) -> bool:
    """Return whether ``app`` creates an ASGI application, as opposed to being one."""
    parameters = inspect.signature(app).parameters.values() if callable(app) else None
    required = [each for each in parameters or () if each.default is each.empty]
    if parameters is None or len(required) in (1, 2):
        raise TypeError(
            f"world.serve needs an ASGI application, or a function without arguments that returns"
            f" one, not {app!r}. A WSGI application would block the simulation's only thread"
        )
    return not required


class _Results[R]:
    """The results of a function's instances, once all have returned."""

    def __init__(self) -> None:
        self.names: Sequence[str] = ()
        self._values: dict[str, R] = {}
        self._done = Signal()

    def set(self, process: Process, value: R) -> None:
        if not process.is_dead:
            self._values[process.name] = value
            if len(self._values) == len(self.names):
                self._done.set()

    def __await__(self) -> Generator[Any, None, list[R]]:
        yield from self._done.wait().__await__()
        return [self._values[name] for name in self.names]
