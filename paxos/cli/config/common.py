"""What all ``paxos config`` commands share: their options, their client, the fields of a key."""

from __future__ import annotations

import shlex
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import wraps
from typing import Any, get_args

import click

from paxos.cli.connect import open_client
from paxos.cli.exits import CommandError, Exit
from paxos.cli.options import Seconds, Target, client_options
from paxos.cli.output import value_fields, warn
from paxos.client.freshness import MAX_AGE_S
from paxos.errors import RequestRefused
from statemachines.common.client import Level
from statemachines.edge_config.client import EdgeConfigClient, KeyValue
from statemachines.edge_config.format import WAITING


def store_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Give a command its ``Target`` and the name of the state machine."""
    machine = click.option(
        "--machine",
        default="config",
        show_default=True,
        metavar="NAME",
        help="Which of the cluster's edge configurations.",
    )
    return machine(client_options(command))


LOCAL_READS = (
    "Without a quorum `--level local` still reads, from one replica alone; its answer may be old."
)


def level_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """``--level``, of a read; one that fails for want of a quorum says how to do without."""

    @wraps(command)
    def with_level(*args: Any, level: Level, **kwargs: Any) -> Any:
        try:
            return command(*args, level=level, **kwargs)
        except CommandError as error:
            if level != "local" and isinstance(error.__cause__, RequestRefused):
                error.hint = f"{error.hint} {LOCAL_READS}".strip()
            raise

    return click.option(
        "--level",
        type=click.Choice(get_args(Level)),
        default="linearizable",
        show_default=True,
        help="How fresh the answer must be; local asks no quorum and may be old.",
    )(with_level)


def max_age_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """``--max-age``, of a read whose answer then says its age."""

    @wraps(command)
    def with_max_age(*args: Any, level: Level, max_age: float | None, **kwargs: Any) -> Any:
        if max_age is not None and level != "linearizable":
            raise click.UsageError("give --level or --max-age, not both")
        return command(*args, level=level, max_age=max_age, **kwargs)

    return click.option(
        "--max-age",
        type=Seconds(min=0, max=MAX_AGE_S),
        metavar="DURATION",
        help="Any replica may answer that can prove its state to be no older, like 500ms.",
    )(with_max_age)


def at_revision_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """``--at-revision``."""
    return click.option(
        "--at-revision",
        type=click.IntRange(min=0),
        metavar="REVISION",
        help="Read as of this revision, as long as it is kept.",
    )(command)


@asynccontextmanager
async def open_store(
    target: Target, machine: str, silence_s: float | None = None
) -> AsyncIterator[EdgeConfigClient]:
    """Run a client of the configuration inside the context."""
    async with open_client(target, silence_s=silence_s) as client:
        yield EdgeConfigClient(client, machine)


@asynccontextmanager
async def open_checked_store(target: Target, machine: str) -> AsyncIterator[EdgeConfigClient]:
    """As ``open_store``, for changes: what does not fit its schema is refused before it is sent."""
    from paxos.fleet.validating_store import ValidatingStore, ValueRefused

    async with open_client(target) as client:
        try:
            yield ValidatingStore(client, machine)
        except ValueRefused as error:
            *before, last = error.misfits
            for misfit in before:
                warn(str(misfit))
            way = f"`paxos config schema show {shlex.quote(last.prefix)}` prints the schema."
            raise CommandError(Exit.USAGE, f"{last}; nothing was changed", way) from error


def item_fields(item: KeyValue) -> dict[str, Any]:
    """Return a key that is there with the fields that scripts rely on."""
    fields = {
        "key": item.key,
        **value_fields(item.value),
        "content_type": item.content_type,
        "revision": item.mod_revision,
    }
    # At an edge: the cluster is still to take it.
    return fields | ({"waiting": True} if item.mod_revision >= WAITING else {})
