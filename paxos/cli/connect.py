"""From a ``Target`` to running replicas, and from how a request ended to an exit status.

The one place that turns the library's errors into ``CommandError``: every command runs inside
``run``, raises what the library raises, and says nothing about exit statuses itself.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any, TypeVar

import click
import trio

from paxos import service
from paxos.cli.exits import INTERRUPTED, CommandError, Exit
from paxos.cli.options import Seconds, Target
from paxos.client.client import Client
from paxos.core.errors import ConfigurationInvalid
from paxos.core.state_machine import CommandFailed
from paxos.errors import (
    NoReplicaReachable,
    OutcomeUnknown,
    RequestForbidden,
    RequestRefused,
)
from paxos.operations.live import LiveCluster
from paxos.operations.status import NodeAnswer, answers_of
from paxos.transport import TransportError
from statemachines.common.requests import AnswerInvalid, RequestInvalid

T = TypeVar("T")


def run(command: Callable[..., Awaitable[T]], *args: Any) -> T:
    """Run a command's async part to its end.

    Raises:
        CommandError: It failed in a way that has an exit status.
        SystemExit: It was interrupted.
    """
    try:
        with exit_statuses():
            return trio.run(command, *args, strict_exception_groups=True)
    except KeyboardInterrupt:
        raise SystemExit(INTERRUPTED) from None


@contextmanager
def exit_statuses() -> Iterator[None]:
    """Turn how a request ended into a message and an exit status.

    Raises:
        CommandError: For everything that can end a request but success.
    """
    try:
        yield
    except NoReplicaReachable as error:
        raise CommandError(
            Exit.UNREACHABLE,
            f"no replica could be reached: {error.reason}",
            "Are they running? `paxos status` shows each; `paxos serve` starts one. If all nodes"
            " that were named have been replaced since, name a present one, or its cluster.toml.",
        ) from error
    except RequestForbidden as error:
        what, _, advice = error.reason.partition("; an administrator can ")
        raise CommandError(
            Exit.REFUSED, what, f"An administrator can {advice}" if advice else ""
        ) from error
    except RequestRefused as error:
        raise CommandError(
            Exit.REFUSED,
            f"refused, nothing was changed: {error.reason}",
            "It may be asked again; `paxos status` shows whether a replica leads.",
        ) from error
    except OutcomeUnknown as error:
        raise CommandError(
            Exit.UNKNOWN,
            f"the outcome is unknown: {error.reason}",
            "It may have been done, or be done yet. Read what it would have changed before you"
            " repeat it."
            + f" `paxos explain {error.request}` says what became of it."
            * bool(error.request),
        ) from error
    except CommandFailed as error:
        raise CommandError(Exit.REFUSED, f"refused: {error}") from error
    except (RequestInvalid, ConfigurationInvalid, TransportError) as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    except AnswerInvalid as error:
        raise CommandError(
            Exit.USAGE, str(error), "Is --machine the name of a state machine of that kind?"
        ) from error


@asynccontextmanager
async def open_client(
    target: Target, timeout_s: float | None = None, silence_s: float | None = None
) -> AsyncIterator[Client]:
    """Run a client of the target's replicas inside the context; see ``silence_option``."""
    timeout_s = target.timeout_s if timeout_s is None else timeout_s
    async with service.open_client(
        target.source, timeout=timeout_s, watch_silence=silence_s
    ) as client:
        yield client


def silence_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """``--silence``, of commands that watch."""
    return click.option(
        "--silence",
        "silence_s",
        type=Seconds(min=0, min_open=True),
        metavar="DURATION",
        help="Ask another replica once one gave no sign of life for so long. Default: 5s.",
    )(command)


async def ask_statuses(target: Target) -> list[NodeAnswer]:
    """Ask every replica about itself: the target's endpoints in order, then who came later."""
    live = LiveCluster(target.endpoints, target.cluster or "", target.timeout_s)
    return answers_of(await live.ask_members(), target.urls)
