"""The request objects that asyncio tasks and plain threads queue for the client thread.

Each class defines how its request is started on the trio client and how the result is reported.
Subclasses of ``Single`` define how the caller waits.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

import trio

from paxos.client.client import Answer, Callback, Client
from paxos.client.freshness import Freshness
from paxos.client.pending_call import collector
from paxos.core.client_events import Done, Failed, Outcome, Refused, Unknown

ResultCallback = Callable[[Any, BaseException | None], None]
"""A callback for a request's result or error. It is called once, in the client thread."""

Ask = Callable[[Client], Awaitable[Any]]
"""An async function that is called with the trio client, in the client thread."""


class Commands(NamedTuple):
    """The destination of commands. Consecutive commands with equal destinations are batched."""

    machine: str
    timeout: float | None
    plain: bool = False
    """For ``submit_nowait``: report every outcome as a value, and never as an exception."""

    def begin(self, client: Client, items: Sequence[bytes], callback: Callback) -> Sequence[int]:
        """Submit ``items``."""
        return client._begin_commands(self.machine, items, callback, self.timeout, not self.plain)


class Queries(NamedTuple):
    """The destination of queries; see ``Commands``."""

    machine: str
    timeout: float | None
    wanted: Freshness
    plain: bool = False

    def begin(self, client: Client, items: Sequence[bytes], callback: Callback) -> Sequence[int]:
        """Send ``items`` as queries."""
        return client._begin_queries(self.machine, items, callback, self.wanted, self.timeout)


# Programs reuse a few destinations, and a cache lookup is cheaper than building a tuple.
commands_to = lru_cache(64)(Commands)
queries_to = lru_cache(64)(Queries)


class Single:
    """One command or query. Subclasses add the waiting, so a request is a single allocation."""

    __slots__ = ("item", "to", "token")

    to: Commands | Queries
    item: bytes
    token: int
    """The client's token, or 0 until the request has been started."""

    def tell(self, value: Any, error: BaseException | None) -> None:
        """Report the result or error; see ``ResultCallback``."""
        raise NotImplementedError

    def give_up(self, client: Client) -> None:
        """Cancel the request."""
        client._give_up((self.token,))


class CallbackRequest(Single):
    """A request whose result goes to a callback instead of a waiting caller."""

    __slots__ = ("_tell",)

    def __init__(self, to: Commands | Queries, item: bytes, tell: ResultCallback) -> None:
        self.to, self.item, self.token = to, item, 0
        self._tell = tell

    def tell(self, value: Any, error: BaseException | None) -> None:
        """Report the result or error; see ``ResultCallback``."""
        self._tell(value, error)


NOWHERE = Commands("", None)
"""A placeholder destination for a ``Single`` that is never queued.

Such a ``Single`` is used only to wait for the result of a ``Many`` or a ``Call``.
"""


class Many:
    """A batch of commands whose outcomes are reported as one list, without the cost of a task."""

    __slots__ = ("_commands", "_tokens", "_where", "tell")

    to = None

    def __init__(self, where: Commands, commands: Sequence[bytes], tell: ResultCallback) -> None:
        self._where = where
        self._commands = commands
        self._tokens: Sequence[int] = ()
        self.tell = tell

    def begin(self, client: Client) -> None:
        """Submit the commands."""
        collect = collector(len(self._commands), lambda outcomes: self.tell(outcomes, None))
        try:
            self._tokens = self._where.begin(client, self._commands, collect)
        except Exception as error:  # noqa: BLE001 - re-raised in the caller
            self.tell(None, error)

    def give_up(self, client: Client) -> None:
        """Cancel the commands."""
        client._give_up(self._tokens)


class Call:
    """A client call other than a ``Single`` or ``Many``. It runs as a task in the client thread."""

    __slots__ = ("_ask", "_scope", "tell")

    to = None

    def __init__(self, ask: Ask, tell: ResultCallback) -> None:
        self._ask = ask
        # Shielded, so that the thread can close the client first and the call can say why it ended.
        self._scope = trio.CancelScope(shield=True)
        self.tell = tell

    async def run(self, client: Client) -> None:
        """Run the call, and report its result or error."""
        with self._scope:
            try:
                answer = await self._ask(client)
            except Exception as error:  # noqa: BLE001 - re-raised in the caller
                self.tell(None, error)
            except (trio.Cancelled, BaseExceptionGroup):  # a nursery wraps its cancellations
                # Report an error so that the caller does not hang. If the caller itself cancelled
                # the call, it ignores the error.
                self.tell(None, client._closed_error(in_flight=True))
                raise
            else:
                self.tell(answer, None)

    def give_up(self, _: Client) -> None:
        """Cancel the call."""
        self._scope.cancel()


class Immediate:
    """A client call that neither waits nor has a result. It runs in order with other requests."""

    __slots__ = ("begin",)

    to = None

    def __init__(self, begin: Callable[[Client], None]) -> None:
        self.begin = begin

    def tell(self, _value: Any, _error: BaseException | None) -> None:
        """Do nothing. This is called only if the client is closed, when the call has no purpose."""

    def give_up(self, _: Client) -> None:
        """Do nothing, because no caller waits for this call."""


Request = Single | Many | Call | Immediate

Instead = Callable[[ResultCallback], Many | Call]
"""A factory that takes the result callback and builds the ``Many`` or ``Call`` to queue."""


def begin(client: Client, to: Commands | Queries, singles: Sequence[Single]) -> None:
    """Start a batch of requests that have the same destination."""
    is_read = False
    if isinstance(to, Queries):
        is_read = True
        if isinstance(to.wanted, float) and not to.plain:
            singles = [each for each in singles if not _answered_here(client, to, to.wanted, each)]

    def callback(position: int, outcome: Outcome) -> None:
        """Report the result or exception that ``Client.submit`` or ``Client.read`` would give."""
        single = singles[position]
        if to.plain:
            single.tell(outcome, None)
        elif type(outcome) is Done:
            single.tell(Answer.of(outcome) if is_read else outcome, None)
        elif is_read and isinstance(outcome, Unknown):
            single.tell(None, client.error(Refused(outcome.reason)))  # a read is safe to retry
        else:
            assert isinstance(outcome, Failed | Refused | Unknown)
            single.tell(None, client.error(outcome))

    try:
        tokens = to.begin(client, [single.item for single in singles], callback)
    except Exception as error:  # noqa: BLE001 - re-raised in the callers
        for single in singles:
            single.tell(None, error)
        return
    for single, token in zip(singles, tokens, strict=True):
        single.token = token


def _answered_here(client: Client, to: Queries, max_age: float, single: Single) -> bool:
    answer = client._read_here(to.machine, single.item, max_age)
    if answer is not None:
        single.tell(answer, None)
    return answer is not None
