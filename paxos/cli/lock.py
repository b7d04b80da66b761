"""``paxos lock``: runs a program while a lock of the cluster is held.

The program runs under ``paxos.cli.watchdog``, which ends it before the cluster can give the lock to
another client, even if this process is killed or stopped. The lock is in ``statemachines.recipes``.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import sys
from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple

import click
import trio

from paxos.cli.connect import open_client, run
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Seconds, Target, client_options
from paxos.cli.output import print_json, print_line
from paxos.cli.supervised import StartFailed, Supervised, supervised
from paxos.exception_groups import plain_errors
from statemachines.common.errors import LeaseLost
from statemachines.recipes import SECONDS
from statemachines.recipes.lock import Lock

VARIABLE = "PAXOS_LOCK_TOKEN"
"""Variable in which the program finds the fencing token."""

GRACE = 0.05
"""From SIGTERM to SIGKILL once the lock is lost, as a part of the lease's length: the holder stops
believing in it a tenth before the cluster does, and the program must be gone by then."""

SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)
"""Forwarded to the program."""

SIGNALS_UNLESS_IGNORED = (signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
"""Forwarded too, unless the caller ignores them: the program then inherits that."""


class Wanted(NamedTuple):
    """What was asked for on the command line."""

    name: str
    shared: bool
    lease_s: float
    wait_s: float | None
    command: Sequence[str]


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("one machine at a time", "paxos lock nightly-report -- echo 'I have it'"),
        ("not at all if another has it", "paxos lock nightly-report --wait 0 -- echo 'I have it'"),
    ],
)
@click.argument("name", metavar="NAME")
@click.argument("command", nargs=-1, type=click.UNPROCESSED, metavar="[-- COMMAND...]")
@click.option("--shared", is_flag=True, help="Hold it beside others who share it, as readers do.")
@click.option(
    "--wait",
    "wait_s",
    type=Seconds(min=0),
    metavar="DURATION",
    help="Wait for the lock so long, then end with status 1. Default: for ever.",
)
@click.option(
    "--lease",
    "lease_s",
    type=Seconds(min=1),
    default=SECONDS,
    show_default=True,
    metavar="DURATION",
    help="How long others wait if this machine dies.",
)
@client_options
def lock(
    target: Target,
    *,
    name: str,
    command: Sequence[str],
    shared: bool,
    wait_s: float | None,
    lease_s: float,
) -> None:
    """Run COMMAND while the lock NAME is held, and end with its exit status.

    Who waits is served in order. If the lock is lost, because no replica can be reached for the
    length of the lease, COMMAND is ended, and the status is 3. It finds the fencing token in
    PAXOS_LOCK_TOKEN. Without COMMAND, the lock is held until this is interrupted.

    COMMAND and its child processes are also ended if this process is killed, or is stopped until
    the lease expires.
    """
    if command and target.json:
        raise click.UsageError("--json is for a lock without COMMAND, whose output is its own")
    if command and shutil.which(command[0]) is None:
        raise click.UsageError(f"there is no program {command[0]!r} here")
    wanted = Wanted(name, shared, lease_s, wait_s, command)
    try:
        status = run(_hold, target, wanted)
    except TimeoutError as error:
        raise CommandError(Exit.REFUSED, f"another has it: {error}") from error
    except LeaseLost as error:
        ended = ", and the program was ended" if command else ""
        raise CommandError(Exit.UNKNOWN, f"{error}{ended}") from error
    sys.exit(status)


async def _hold(target: Target, wanted: Wanted) -> int:
    """Hold the lock for as long as the program runs; return the status to end with."""
    running = _Running()
    more = [each for each in SIGNALS_UNLESS_IGNORED if signal.getsignal(each) != signal.SIG_IGN]
    with trio.open_signal_receiver(*SIGNALS, *more) as signals, plain_errors():
        async with open_client(target) as client, trio.open_nursery() as nursery:
            nursery.start_soon(running.hear, signals)
            held = Lock(
                client,
                wanted.name,
                shared=wanted.shared,
                seconds=wanted.lease_s,
                wait=wanted.wait_s,
                owner=f"{socket.gethostname()} {os.getpid()}",
            )
            with running.interrupted:
                async with held:
                    if wanted.command:
                        await running.run(wanted.command, held, GRACE * wanted.lease_s)
                    else:
                        _tell(target, wanted.name, held.token)
                        await trio.sleep_forever()
            nursery.cancel_scope.cancel()
    return running.status


def _tell(target: Target, name: str, token: int) -> None:
    if target.json:
        print_json({"event": "held", "name": name, "token": token})
    else:
        print_line(f"{name} is locked (token {token})")


class _Running:
    """The program, once it runs, and the status to end with.

    Attributes:
        interrupted: Cancelled by a signal while there is no program that could get it.
        status: As a shell has it: 128 and more for a signal.
    """

    def __init__(self) -> None:
        self.interrupted = trio.CancelScope()
        self.status = 0
        self._process: Supervised | None = None
        self._early: list[int] | None = None  # signals that came while it was started
        # In its own process group the program could not read from the terminal.
        self._grouped = not os.isatty(0)

    async def hear(self, signals: AsyncIterator[int]) -> None:
        """Hand signals on to the program."""
        async for number in signals:
            if self._process is not None:
                # The terminal sends Ctrl-C and Ctrl-\ to the program too.
                if self._grouped or number not in (signal.SIGINT, signal.SIGQUIT):
                    await self._process.send_signal(number)
            elif self._early is not None:
                self._early.append(number)
            else:
                self.status = 128 + number
                self.interrupted.cancel()

    async def run(self, command: Sequence[str], held: Lock, grace_s: float) -> None:
        """Run the program to its end; cancelled, end it.

        Raises:
            CommandError: It cannot be started.
            LeaseLost: The lease was not renewed in time, and the watchdog ended the program.
        """
        self._early = []
        try:
            async with supervised(
                command,
                {**os.environ, VARIABLE: str(held.token)},
                seconds_left=lambda: held.seconds_left,
                grace_s=grace_s,
                grouped=self._grouped,
            ) as process:
                self._process = process
                for number in self._early:
                    await process.send_signal(number)
                status = await process.wait()
        except StartFailed as error:
            raise CommandError(Exit.USAGE, str(error)) from error
        if process.expired:
            raise LeaseLost("the lock was lost: its lease was not renewed in time")
        self.status = 128 - status if status < 0 else status
