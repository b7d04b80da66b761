"""Options, clients and JSON fields shared by the ``paxos config`` commands."""

from __future__ import annotations

import shlex
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import wraps
from typing import Any, get_args

import click

from paxos.cli.connect import open_client
from paxos.cli.exits import CommandError, Exit
from paxos.cli.options import DurationParam, Target, client_options
from paxos.cli.output import value_fields, warn
from paxos.client.freshness import MAX_AGE_S
from paxos.errors import ConnectionDenied, RequestRefused
from statemachines.common.client import Level
from statemachines.edge_config.client import EdgeConfigClient, KeyValue
from statemachines.edge_config.format import PENDING_REVISION_BASE
from statemachines.edge_config.keys import printable_key


def store_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the client options and ``--machine`` to a command."""
    machine = click.option(
        "--machine",
        default="config",
        show_default=True,
        metavar="NAME",
        help="Name of the configuration store.",
    )
    return machine(client_options(command))


LOCAL_READ_HINT = (
    "`--level local` reads from a single replica without a quorum; the result may be stale."
)


def read_level_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``--level`` to a read command, and suggest ``--level local`` if the read is refused."""

    @wraps(command)
    def with_read_level(*args: Any, level: Level, **kwargs: Any) -> Any:
        try:
            return command(*args, level=level, **kwargs)
        except CommandError as error:
            cause = error.__cause__
            # A denied connection serves no local read either.
            is_refused = isinstance(cause, RequestRefused) and not isinstance(
                cause, ConnectionDenied
            )
            if level != "local" and is_refused:
                error.hint = f"{error.hint} {LOCAL_READ_HINT}".strip()
            raise

    return click.option(
        "--level",
        type=click.Choice(get_args(Level)),
        default="linearizable",
        show_default=True,
        help="Read consistency level. A local read needs no quorum, but may be stale.",
    )(with_read_level)


def max_age_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``--max-age`` (bounded staleness) to a read command."""

    @wraps(command)
    def with_max_age(*args: Any, level: Level, max_age: float | None, **kwargs: Any) -> Any:
        if max_age is not None and level != "linearizable":
            raise click.UsageError("give --level or --max-age, not both")
        return command(*args, level=level, max_age=max_age, **kwargs)

    return click.option(
        "--max-age",
        type=DurationParam(min=0, max=MAX_AGE_S),
        metavar="DURATION",
        help="Bounded staleness: read from any replica whose state is provably at most this old, "
        "such as 500ms.",
    )(with_max_age)


def at_revision_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``--at-revision`` to a read command."""
    return click.option(
        "--at-revision",
        type=click.IntRange(min=0),
        metavar="REVISION",
        help="Read at this revision, unless it has been compacted.",
    )(command)


@asynccontextmanager
async def open_store(
    target: Target, machine: str, idle_timeout_s: float | None = None
) -> AsyncIterator[EdgeConfigClient]:
    """Open a configuration store client for the duration of the context."""
    async with open_client(target, idle_timeout_s=idle_timeout_s) as client:
        yield EdgeConfigClient(client, machine)


@asynccontextmanager
async def open_validating_store(target: Target, machine: str) -> AsyncIterator[EdgeConfigClient]:
    """Like ``open_store``, but validate values against their schemas before sending them."""
    from paxos.fleet.validating_store import ValidatingStore, ValueRefused

    async with open_client(target) as client:
        try:
            yield ValidatingStore(client, machine)
        except ValueRefused as error:
            *others, last = error.misfits
            for violation in others:
                warn(str(violation))
            hint = f"`paxos config schema show {shlex.quote(last.prefix)}` prints the schema."
            raise CommandError(Exit.USAGE, f"{last}; nothing was changed", hint) from error


def item_fields(item: KeyValue) -> dict[str, Any]:
    """Return the stable ``--json`` fields of an existing key."""
    fields = {
        "key": printable_key(item.key),
        **value_fields(item.value),
        "content_type": item.content_type,
        "revision": item.mod_revision,
    }
    # "waiting" marks a pending write at an edge that has not been uploaded yet.
    return fields | ({"waiting": True} if item.mod_revision >= PENDING_REVISION_BASE else {})
