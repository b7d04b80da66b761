"""What asyncio tasks and plain threads hand over to a client in another thread.

Owns how each kind of request is given to that client, and what its caller is told. How a caller
waits is for the subclasses of ``Single``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

import trio

from paxos.client.client import Answer, Callback, Client
from paxos.client.freshness import Freshness
from paxos.core.client_events import Done, Outcome, Refused, Unknown
from paxos.errors import OutcomeUnknown

Tell = Callable[[Any, BaseException | None], None]
"""Takes what the client gave, or its error. Called once, in the client's thread."""

Ask = Callable[[Client], Awaitable[Any]]
"""Asks the client anything, in its thread."""


class Commands(NamedTuple):
    """Where commands go. Neighbours for which it is the same are submitted together."""

    machine: str
    timeout: float | None
    plain: bool = False
    """Tell the outcome as it is, whatever it is."""

    def begin(self, client: Client, items: Sequence[bytes], callback: Callback) -> Sequence[int]:
        """Submit ``items``."""
        return client.begin_commands(self.machine, items, callback, self.timeout)

    def end(self, client: Client, outcome: Outcome, tell: Tell) -> None:
        """Tell what ``Client.submit`` would have returned or raised."""
        if self.plain or isinstance(outcome, Done):
            tell(outcome, None)
        else:
            tell(None, client.error(outcome))


class Queries(NamedTuple):
    """Where queries go, as ``Commands``."""

    machine: str
    timeout: float | None
    wanted: Freshness
    plain: bool = False

    def begin(self, client: Client, items: Sequence[bytes], callback: Callback) -> Sequence[int]:
        """Ask ``items``."""
        return client.begin_queries(self.machine, items, callback, self.wanted, self.timeout)

    def end(self, client: Client, outcome: Outcome, tell: Tell) -> None:
        """Tell what ``Client.read`` would have returned or raised."""
        if self.plain:
            tell(outcome, None)
        elif isinstance(outcome, Done):
            tell(Answer.of(outcome), None)
        elif isinstance(outcome, Unknown):
            tell(None, client.error(Refused(outcome.reason)))  # a read has no effect
        else:
            tell(None, client.error(outcome))


# A program asks the same few places again and again: to find one costs a fifth of making it.
commands_to = lru_cache(64)(Commands)
queries_to = lru_cache(64)(Queries)


class Single:
    """One command or query on its way. A subclass for each way to wait: one object is cheapest."""

    __slots__ = ("item", "to", "token")

    to: Commands | Queries
    item: bytes
    token: int
    """0 until the client has it."""

    def tell(self, value: Any, error: BaseException | None) -> None:
        """See ``Tell``."""
        raise NotImplementedError

    def give_up(self, client: Client) -> None:
        """Have the client forget it."""
        client.give_up((self.token,))


class Told(Single):
    """One for which nobody waits: a function is told."""

    __slots__ = ("_tell",)

    def __init__(self, to: Commands | Queries, item: bytes, tell: Tell) -> None:
        self.to, self.item, self.token = to, item, 0
        self._tell = tell

    def tell(self, value: Any, error: BaseException | None) -> None:
        """See ``Tell``."""
        self._tell(value, error)


NOWHERE = Commands("", None)
"""Where a ``Single`` goes that is never handed over, and only waits for a ``Many`` or ``Call``."""


class Many:
    """Commands whose outcomes are told together, in a list. Cheaper than a task that waits."""

    __slots__ = ("_commands", "_tokens", "_where", "tell")

    to = None

    def __init__(self, where: Commands, commands: Sequence[bytes], tell: Tell) -> None:
        self._where = where
        self._commands = commands
        self._tokens: Sequence[int] = ()
        self.tell = tell

    def begin(self, client: Client) -> None:
        """Submit them."""
        ended: dict[int, Outcome] = {}

        def note(position: int, outcome: Outcome) -> None:
            ended[position] = outcome
            if len(ended) == len(self._tokens):
                self.tell([ended[each] for each in range(len(ended))], None)

        try:
            self._tokens = self._where.begin(client, self._commands, note)
        except Exception as error:  # noqa: BLE001 - it is the caller's, and is raised there
            self.tell(None, error)

    def give_up(self, client: Client) -> None:
        """Have the client forget them."""
        client.give_up(self._tokens)


class Call:
    """Anything else that is asked of the client: a task of its own."""

    __slots__ = ("_ask", "_scope", "tell")

    to = None

    def __init__(self, ask: Ask, tell: Tell) -> None:
        self._ask = ask
        self._scope = trio.CancelScope()
        self.tell = tell

    async def run(self, client: Client) -> None:
        """Ask, and tell what came of it."""
        with self._scope:
            try:
                answer = await self._ask(client)
            except trio.Cancelled:
                # Whoever gave it up does not listen; all others must hear that nothing comes.
                self.tell(None, OutcomeUnknown("the client was closed before the answer came"))
                raise
            except Exception as error:  # noqa: BLE001 - it is the caller's, and is raised there
                self.tell(None, error)
            else:
                self.tell(answer, None)

    def give_up(self, _: Client) -> None:
        """Cancel it."""
        self._scope.cancel()


Request = Single | Many | Call

Instead = Callable[[Tell], Many | Call]
"""Makes what is handed over instead of a ``Single``, of whom to tell."""


def begin(client: Client, to: Commands | Queries, singles: Sequence[Single]) -> None:
    """Give the client requests that go to the same place."""
    if isinstance(to, Queries) and isinstance(to.wanted, float) and not to.plain:
        singles = [each for each in singles if not _answered_here(client, to, to.wanted, each)]
    as_it_is = Done if isinstance(to, Commands) else None

    def callback(position: int, outcome: Outcome) -> None:
        if type(outcome) is as_it_is:
            singles[position].tell(outcome, None)
        else:
            to.end(client, outcome, singles[position].tell)

    try:
        tokens = to.begin(client, [single.item for single in singles], callback)
    except Exception as error:  # noqa: BLE001 - it is the callers', and is raised there
        for single in singles:
            single.tell(None, error)
        return
    for single, token in zip(singles, tokens, strict=True):
        single.token = token


def _answered_here(client: Client, to: Queries, max_age: float, single: Single) -> bool:
    answer = client.read_here(to.machine, single.item, max_age)
    if answer is not None:
        single.tell(answer, None)
    return answer is not None
