"""HTTP between simulated processes: an ASGI server, and a load balancer as httpx's transport.

Each request has its own connection, which carries ASGI messages instead of bytes. As behind a real
load balancer, a lost instance shows as a status: 502 if it dies or is cut off during the request,
503 if no instance is up, and 504 after ``GATEWAY_TIMEOUT_S``.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from typing import Any
from unittest import mock
from urllib.parse import unquote

import httpx

from jepsen_like.harness.apps import caught_errors
from jepsen_like.harness.apps.errors import HTTP_CLIENTS, RESPONSE_ERRORS
from jepsen_like.harness.apps.nemesis import TEST_PROCESS, Nemesis
from jepsen_like.harness.apps.responses import Response, ResponseInvalid
from jepsen_like.harness.apps.timeline import Event, Timeline
from jepsen_like.sim.rng import stream
from jepsen_like.world.network import Channel, Listener
from jepsen_like.world.process import Process
from jepsen_like.world.simulation import Simulation
from jepsen_like.world.timers import Signal
from paxos.support import simulation as seams
from paxos.transport import ChannelClosed

Message = dict[str, Any]
App = Callable[
    [Message, Callable[[], Awaitable[Message]], Callable[[Message], Awaitable[None]]],
    Awaitable[None],
]

GATEWAY_TIMEOUT_S = 60.0

SHUTDOWN_TIMEOUT_S = 30.0

_PREVIEW_BYTES = 60


class _Connection:
    """One end of a request's connection, for a task of either event loop."""

    def __init__(self, simulation: Simulation, channel: Channel) -> None:
        self.channel = channel
        self._simulation = simulation
        self._messages: deque[Message] = deque()
        self._changed = Signal()
        channel.on_ready = self._wake

    def _wake(self) -> None:
        changed, self._changed = self._changed, Signal()
        changed.set()

    def send(self, message: Message) -> None:
        if not self.channel.closed:  # as in a real server, the handler continues anyway
            self.channel.send_nowait([message])

    async def receive(self, timeout_s: float = math.inf) -> Message:
        """Return the next message, or raise ``ChannelClosed`` or ``TimeoutError``."""
        expired = Signal()
        if timeout_s < math.inf:
            for callback in (expired.set, self._wake):
                self._simulation.timers.call_later(timeout_s, callback)
        while not self._messages:
            self._messages += self.channel.receive_nowait()
            if not self._messages:
                if expired.is_set:
                    raise TimeoutError
                await self._changed.wait()
        return self._messages.popleft()


class Server:
    """Runs an ASGI application in one process.

    Attributes:
        process: That process.
        request_count: The number of requests in flight, with their background tasks.
    """

    def __init__(
        self, simulation: Simulation, timeline: Timeline, process: Process, app: App
    ) -> None:
        self._simulation, self._timeline = simulation, timeline
        self.process, self._app = process, app
        self.request_count = 0
        self._state: Message = {}
        self._is_stopping, self._has_stopped = Signal(), Signal()

    async def run(self) -> None:
        """Run the lifespan, and serve until the process is killed."""
        events: list[Message] = [{"type": "lifespan.startup"}]

        async def receive() -> Message:
            if events:
                return events.pop()
            await (Signal() if self._is_stopping.is_set else self._is_stopping).wait()
            return {"type": "lifespan.shutdown"}

        async def send(message: Message) -> None:
            if message["type"] == "lifespan.startup.complete":
                self._listen()
            elif message["type"] in ("lifespan.startup.failed", "lifespan.shutdown.failed"):
                failures.append(message.get("message", ""))
            elif message["type"] == "lifespan.shutdown.complete":
                self._has_stopped.set()

        failures: list[str] = []
        scope = {"type": "lifespan", "asgi": {"version": "3.0"}, "state": self._state}
        try:
            await self._app(scope, receive, send)
        except Exception:
            if not events:
                raise  # otherwise the application does not support lifespans
        if failures:
            step = "shut down" if self._is_stopping.is_set else "start"
            raise RuntimeError(f"the application failed to {step}: {failures[0]}")
        self._has_stopped.set()
        self._listen()
        await Signal().wait()

    async def shut_down(self) -> None:
        """Run the end of the lifespan. A supervisor waits for it only for a limited time."""
        self._simulation.timers.call_later(SHUTDOWN_TIMEOUT_S, self._has_stopped.set)
        self._is_stopping.set()
        await self._has_stopped.wait()

    def _listen(self) -> None:
        def accept(channel: Channel) -> None:
            self.request_count += 1
            self.process.spawn(partial(handle, _Connection(self._simulation, channel)))

        async def handle(connection: _Connection) -> None:
            try:
                await self._handle(connection)
            finally:
                self.request_count -= 1

        address = _address(self.process.name)
        self._simulation.network.listeners[address] = Listener(self.process.endpoint, accept)

    async def _handle(self, connection: _Connection) -> None:
        try:
            scope = await connection.receive()
        except ChannelClosed:
            return
        requests = [{"type": "http.request", "body": scope.pop("body"), "more_body": False}]
        response, errors = Response(scope["method"]), caught_errors.begin_request()

        async def receive() -> Message:
            if requests:
                return requests.pop()
            with suppress(ChannelClosed):
                await connection.receive()
            return {"type": "http.disconnect"}

        async def send(message: Message) -> None:
            try:
                message = response.accept(message)
            except ResponseInvalid as error:
                self._simulation.fail(error)  # now, because the framework may catch it
                raise
            if (bug := errors.find_bug(message.get("status", 0))) is not None:
                self._simulation.fail(bug)
            connection.send(message)

        try:
            await self._app(scope | {"state": dict(self._state)}, receive, send)
        except* RESPONSE_ERRORS as group:
            self._timeline.add(self.process.name, f"raises {group.exceptions[0]!r}")
        else:
            # A framework may give up a response whose client has gone, or after an error.
            if not response.is_complete and not connection.channel.closed:
                if (bug := errors.find_bug(500)) is not None:
                    raise bug
                if errors.raised is None and errors.logged is None:
                    raise ResponseInvalid(
                        f"the application returned without a complete response to {scope['path']}"
                    )
        if not response.has_started:
            connection.send({"type": "http.response.start", "status": 500})
            connection.send({"type": "http.response.body", "body": b"Internal Server Error"})
        connection.channel.close()


def _address(host: str) -> str:
    return f"http://{host}"


class LoadBalancer(httpx.AsyncBaseTransport):
    """Sends each request to a random running instance of the service that its host names.

    Args:
        simulation: The run.
        timeline: Records the requests.
        nemesis: Is notified of each request.

    Attributes:
        services: The instances of each service. An instance's own name is a service too.
        statuses: How often each status was returned.
        statuses_under_faults: The same, inside ``World.faults``.
        answered: The routes, such as ``GET web/orders``, that have given a status below 500.
        failed: The routes that have given the test itself any other status in ``World.faults``.
    """

    def __init__(self, simulation: Simulation, timeline: Timeline, nemesis: Nemesis) -> None:
        self.services: dict[str, Sequence[str]] = {}
        self.statuses: Counter[int] = Counter()
        self.statuses_under_faults: Counter[int] = Counter()
        self.answered: set[str] = set()
        self.failed: dict[str, int] = {}
        self._simulation, self._timeline, self._nemesis = simulation, timeline, nemesis
        self._rng = stream(simulation.seed, "load balancer")

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Take the requests of every ``httpx.AsyncClient`` during the block."""

        def intercept(library: Any) -> Any:
            real = library.AsyncHTTPTransport.handle_async_request

            async def handle(transport: Any, request: httpx.Request) -> Any:
                if seams.current() is None:
                    return await real(transport, request)
                return await self._send(library, request)

            return mock.patch.object(library.AsyncHTTPTransport, "handle_async_request", handle)

        with ExitStack() as stack:
            for library in HTTP_CLIENTS:
                stack.enter_context(intercept(library))
            yield

    def is_up(self, instance: str) -> bool:
        """Return whether an instance has finished its startup, and is alive."""
        listener = self._simulation.network.listeners.get(_address(instance))
        return listener is not None and not listener.endpoint.is_closed

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request, and return once the response has begun."""
        response: httpx.Response = await self._send(httpx, request)
        return response

    async def _send(self, library: Any, request: httpx.Request) -> Any:
        is_workload = self._nemesis.is_active and self._simulation.current.name == TEST_PROCESS
        response = await self._exchange(library, request)
        route = f"{request.method} {request.url.host}{request.url.path}"
        if response.status_code < 500:
            self.answered.add(route)
        elif is_workload:
            self.failed[route] = response.status_code
        return response

    async def _exchange(self, library: Any, request: httpx.Request) -> Any:
        process, network = self._simulation.current, self._simulation.network
        host = request.extensions.get("instance", request.url.host)
        if (instances := self.services.get(host)) is None:
            raise process.refuse(
                f"the real host {request.url.host}",
                f"run a fake with world.serve(fake, name={request.url.host!r})",
            )
        scope = _make_scope(request, process.name, await request.aread())
        instance, channel = host, None
        for each in self._rng.sample(instances, len(instances)):  # it skips those that refuse
            if (channel := network.open(process.endpoint, _address(each))) is not None:
                instance = each
                break
        target = request.url.raw_path.decode()
        event = self._timeline.add_request(process.name, f"{request.method} {instance}{target}")
        if channel is None:
            await network.timers.sleep(network.draw_latency_s(process.name, instance))
            return self._fail(library, event, 503, "no instance is reachable")
        connection = _Connection(self._simulation, channel)
        connection.send(scope)
        self._nemesis.on_request(process.name, instance)
        timeout_s = request.extensions.get("timeout", {}).get("read") or math.inf
        try:
            start = await connection.receive(min(timeout_s, GATEWAY_TIMEOUT_S))
        except ChannelClosed:
            return self._fail(library, event, 502, "the connection to the instance was lost")
        except BaseException as error:
            channel.close()
            if not isinstance(error, TimeoutError):
                raise
            if timeout_s > GATEWAY_TIMEOUT_S:
                return self._fail(library, event, 504, "the instance did not respond")
            self._timeline.complete(event, "the client timed out")
            raise library.ReadTimeout("timed out", request=request) from None
        self._complete(event, start["status"], "")
        body = _body_class(library)(library, connection, request, timeout_s)
        headers = [(name, value) for name, value in start.get("headers", ())]
        if not any(name.lower() == b"content-length" for name, _ in headers):
            return library.Response(start["status"], headers=headers, stream=body)
        try:  # the balancer buffers a body of known length, so that no client gets half of one
            content = b"".join([chunk async for chunk in body])
        except library.ReadError:
            return self._fail(library, event, 502, "the connection to the instance was lost")
        finally:
            channel.close()
        preview = content[:_PREVIEW_BYTES].decode(errors="replace")
        self._timeline.complete(
            event, f"{start['status']} {preview}{'...' * (len(content) > _PREVIEW_BYTES)}"
        )
        return library.Response(
            start["status"], headers=headers, stream=library.ByteStream(content)
        )

    def _complete(self, event: Event, status: int, note: str) -> None:
        self.statuses[status] += 1
        self.statuses_under_faults[status] += self._nemesis.is_active
        self._timeline.complete(event, f"{status}{note}")

    def _fail(self, library: Any, event: Event, status: int, reason: str) -> Any:
        self._complete(event, status, f", {reason}")
        return library.Response(status, json={"detail": reason})


class ServiceClient(httpx.AsyncClient):
    """One user of a service, who has the same cookies at a chosen instance as at its balancer."""

    def __init__(self, balancer: LoadBalancer, name: str) -> None:
        super().__init__(
            transport=balancer, base_url=f"http://{name}", timeout=None, trust_env=False
        )
        self._instance_names = balancer.services[name]

    def build_request(self, method: str, url: httpx.URL | str, **options: Any) -> httpx.Request:
        """See ``httpx.AsyncClient``."""
        if (host := httpx.URL(url).host) in self._instance_names:
            url = httpx.URL(url).copy_with(host=self.base_url.host)
            options["extensions"] = {**(options.get("extensions") or {}), "instance": host}
        return super().build_request(method, url, **options)


@cache
def _body_class(library: Any) -> type[_Body]:
    return type("Body", (_Body, library.AsyncByteStream), {})


class _Body:
    """The body of a response, as it arrives."""

    def __init__(
        self, library: Any, connection: _Connection, request: httpx.Request, timeout_s: float
    ) -> None:
        self._library = library
        self._connection, self._request, self._timeout_s = connection, request, timeout_s

    async def __aiter__(self) -> AsyncIterator[bytes]:
        has_more = True
        while has_more:
            try:
                message = await self._connection.receive(self._timeout_s)
            except ChannelClosed:
                raise self._library.ReadError(
                    "the connection was lost", request=self._request
                ) from None
            except TimeoutError:
                raise self._library.ReadTimeout("timed out", request=self._request) from None
            has_more = message.get("more_body", False)
            yield bytes(message.get("body", b""))

    async def aclose(self) -> None:
        self._connection.channel.close()


def _make_scope(request: httpx.Request, sender: str, body: bytes) -> Message:
    url = request.url
    raw_path = url.raw_path.partition(b"?")[0]
    return {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.3"},
        "http_version": "1.1",
        "method": request.method,
        "scheme": url.scheme,
        "path": unquote(raw_path.decode()),
        "raw_path": raw_path,
        "query_string": url.query,
        "root_path": "",
        "headers": [(name.lower(), value) for name, value in request.headers.raw],
        "client": (sender, 0),
        "server": (url.host, url.port or 80),
        "body": body,
    }
