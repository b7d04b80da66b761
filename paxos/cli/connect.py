"""Client connections for a ``Target``, and the mapping from request errors to exit statuses.

Commands run their async part with ``run``, which converts library exceptions to ``CommandError``,
so they do not need to handle those exceptions themselves.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any

import click
import trio

from paxos import connect
from paxos.cli.exits import EXIT_INTERRUPTED, CommandError, Exit
from paxos.cli.options import DurationParam, Target
from paxos.client.client import Client
from paxos.core.errors import ConfigurationInvalid
from paxos.core.state_machine import CommandFailed
from paxos.error_texts import UpgradeRequired, parse_connection_error
from paxos.errors import (
    ClusterReplaced,
    CommandCrashed,
    ConnectionDenied,
    NoQuorum,
    NoReplicaReachable,
    OutcomeUnknown,
    PayloadTooLarge,
    RequestForbidden,
    RequestRefused,
)
from paxos.operations.live import STATUS_TIMEOUT_S, LiveCluster
from paxos.support.exception_groups import unwrap_groups
from paxos.transport import TransportError
from statemachines.common.requests import AnswerInvalid, RequestInvalid

if TYPE_CHECKING:
    from paxos.operations.status import NodeResponse


_UPGRADE_HINT = "Retrying will not help until that upgrade; see docs/operate/upgrade.md."


def denial_hint(reason: str) -> str:
    """Return the advice for a connection error that is permanent, or ""."""
    match parse_connection_error(reason):
        case UpgradeRequired():
            return _UPGRADE_HINT
        case ConnectionDenied():
            return (
                "A node responded, but the connection was denied. Check the secret, token or"
                " certificate, and that the URLs, PAXOS_CLUSTER and the cluster file belong to this"
                " cluster."
            )
        case _:
            return ""


def run[T](command: Callable[..., Awaitable[T]], *args: Any) -> T:
    """Run a command's async part to completion.

    Raises:
        CommandError: The command failed with an error that has an exit status.
        SystemExit: The command was interrupted.
    """
    try:
        with translate_request_errors(), unwrap_groups():
            return trio.run(command, *args, strict_exception_groups=True)
    except KeyboardInterrupt:
        raise SystemExit(EXIT_INTERRUPTED) from None


@contextmanager
def translate_request_errors() -> Iterator[None]:
    """Translate request errors into a message and an exit status.

    Raises:
        CommandError: A request did not succeed.
    """
    try:
        yield
    except NoQuorum as error:
        raise CommandError(
            Exit.UNREACHABLE,
            error.reason,
            "Nothing was changed. Start the missing replicas with `paxos serve`, or restore the "
            "network between them. `paxos status` shows each one.",
        ) from error
    except ClusterReplaced as error:
        raise CommandError(
            Exit.UNREACHABLE, error.reason, "Check the restored data, and run the command again."
        ) from error
    except ConnectionDenied as error:
        if isinstance(parse_connection_error(error.reason), UpgradeRequired):
            raise CommandError(Exit.UNREACHABLE, error.reason, _UPGRADE_HINT) from error
        raise CommandError(
            Exit.UNREACHABLE,
            error.reason,
            "Retrying will not help. Check the secret, token or certificate, and that the URLs, "
            "PAXOS_CLUSTER and the cluster file belong to this cluster.",
        ) from error
    except NoReplicaReachable as error:
        hint = (
            "Are they running? Check with `paxos status`, and start a node with `paxos "
            "serve` or the program that embeds it. If all listed nodes have been replaced, use a "
            "current member's URL or cluster.toml."
        )
        hint = denial_hint(error.reason) or hint  # a short timeout ends before a denial is certain
        raise CommandError(
            Exit.UNREACHABLE, f"no replica could be reached: {error.reason}", hint
        ) from error
    except RequestForbidden as error:
        message, _, advice = error.reason.partition("; an administrator can ")
        if advice.startswith("grant some:"):  # a replicated text, which suggests reading everything
            advice = "grant what it needs; see `paxos access grant --help`."
        raise CommandError(
            Exit.REFUSED, message, f"An administrator can {advice}" if advice else ""
        ) from error
    except PayloadTooLarge as error:
        raise CommandError(
            Exit.REFUSED,
            f"refused, nothing was changed: {error.reason}",
            "Retrying will not help. Split the request into smaller ones.",
        ) from error
    except RequestRefused as error:
        raise CommandError(
            Exit.REFUSED,
            f"refused, nothing was changed: {error.reason}",
            "It is safe to retry. `paxos status` shows whether there is a leader.",
        ) from error
    except OutcomeUnknown as error:
        raise CommandError(
            Exit.UNKNOWN,
            f"the outcome is unknown: {error.reason}",
            "The change may have been applied, or may still be. Read the affected data before "
            "you retry."
            + f" `paxos explain {error.request}` shows its outcome."
            * bool(error.request),
        ) from error
    except CommandCrashed as error:
        raise CommandError(Exit.REFUSED, str(error)) from error
    except CommandFailed as error:
        raise CommandError(Exit.REFUSED, f"refused: {error}") from error
    except (RequestInvalid, ConfigurationInvalid, TransportError) as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    except AnswerInvalid as error:
        raise CommandError(
            Exit.USAGE, str(error), "Check that --machine names a state machine of the right type."
        ) from error


@asynccontextmanager
async def open_client(
    target: Target, timeout_s: float | None = None, idle_timeout_s: float | None = None
) -> AsyncIterator[Client]:
    """Open a client for the target's replicas. See also ``idle_timeout_option``."""
    timeout_s = target.timeout_s if timeout_s is None else timeout_s
    async with connect.open_client(
        target.source, cluster=target.cluster or "", timeout=timeout_s, watch_silence=idle_timeout_s
    ) as client:
        yield client


def idle_timeout_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``--silence``, the idle timeout, to a watch command."""
    return click.option(
        "--silence",
        "silence_s",
        type=DurationParam(min=0, min_open=True),
        metavar="DURATION",
        help="Idle timeout: fail over to another replica after this long without a response. "
        "Default: 5s.",
    )(command)


def status_client(target: Target, *, use_full_timeout: bool = False) -> LiveCluster:
    """Return a client for status requests.

    A report gives up on a silent node early, unless ``use_full_timeout`` is set or --timeout was
    given.
    """
    context = click.get_current_context(silent=True)
    source = context.get_parameter_source("timeout_s") if context else None
    use_full_timeout = use_full_timeout or source is click.core.ParameterSource.COMMANDLINE
    wait_s = target.timeout_s if use_full_timeout else STATUS_TIMEOUT_S
    return LiveCluster(
        target.endpoints, target.cluster or "", target.timeout_s, status_timeout_s=wait_s
    )


async def fetch_statuses(target: Target, *, use_full_timeout: bool = False) -> list[NodeResponse]:
    """Fetch each replica's status: the target's endpoints in order, then any newer members."""
    from paxos.operations.status import match_responses  # lazy: it imports the executor and logging

    return match_responses(
        await status_client(target, use_full_timeout=use_full_timeout).ask_members(), target.urls
    )
