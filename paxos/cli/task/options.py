"""Options shared by ``paxos task``, ``paxos node`` and ``paxos worker``.

Includes the callbacks that parse labels and convert quantities to integers. Their errors name the
option and show the expected format.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import click

from paxos.cli.options import Target, client_options
from paxos.input.quantities import (
    QuantityInvalid,
    parse_amount,
    parse_duration,
    parse_size,
    parse_timestamp,
)

DEFAULT_MACHINE_NAME = "tasks"
"""The default state machine name of the task log."""


OptionCallback = Callable[[click.Context, click.Parameter, Any], Any]


def quantity_callback(parse: Callable[[str], int]) -> OptionCallback:
    """Return an option callback that applies ``parse``. An omitted option stays None."""

    def callback(_ctx: click.Context, _param: click.Parameter, text: str | None) -> int | None:
        if text is None:
            return None
        try:
            return parse(text)
        except QuantityInvalid as error:
            raise click.BadParameter(str(error)) from error

    return callback


def parse_labels(
    _ctx: click.Context, _param: click.Parameter, texts: tuple[str, ...]
) -> tuple[tuple[str, str], ...]:
    """Return NAME=VALUE pairs in ascending order of their names."""
    parsed: dict[str, str] = {}
    for text in texts:
        name, separator, value = text.partition("=")
        if not separator or not name or not value:
            raise click.BadParameter(f"{text!r} is not a label; write it like gpu=yes")
        if name in parsed:
            raise click.BadParameter(f"the label {name!r} is given twice")
        parsed[name] = value
    return tuple(sorted(parsed.items()))


amount_callback = quantity_callback(parse_amount)
duration_callback = quantity_callback(parse_duration)
size_callback = quantity_callback(parse_size)
timestamp_callback = quantity_callback(parse_timestamp)


def now_us() -> int:
    """Return the wall-clock time in microseconds since the Unix epoch."""
    return time.time_ns() // 1000


def task_log_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the client options and ``--machine`` to a command."""
    machine = click.option(
        "--machine",
        default=DEFAULT_MACHINE_NAME,
        show_default=True,
        metavar="NAME",
        help="Name of the state machine that holds the task queue.",
    )
    return machine(client_options(command))


def live_table_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``--live`` and ``--refreshes`` to a command that prints a table."""
    live = click.option(
        "--live", is_flag=True, help="Refresh the table on every change, until Ctrl-C."
    )
    refreshes_option = click.option(
        "--refreshes",
        type=click.IntRange(min=1),
        metavar="N",
        help="With --live, exit after showing the table N times.",
    )
    return live(refreshes_option(command))


def validate_live_options(target: Target, live: bool, refreshes_max: int | None) -> None:
    """Validate the use of ``--live``.

    Raises:
        click.UsageError: ``--live`` is combined with ``--json``, or ``--refreshes`` lacks
            ``--live``.
    """
    if live and target.json:
        raise click.UsageError("--live cannot be used with --json; use `paxos task watch --json`")
    if refreshes_max is not None and not live:
        raise click.UsageError("--refreshes requires --live")
