"""``paxos lock``: execution of a program under a distributed lock.

The program runs under ``paxos.cli.watchdog``, which terminates it before the cluster can give the
lock to another client, even if this process is killed or stopped. The lock is implemented in
``statemachines.recipes``.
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
from paxos.cli.options import DurationParam, Target, client_options
from paxos.cli.output import print_json, print_line
from paxos.cli.supervised import StartFailed, SupervisedProcess, open_supervised_process
from paxos.support.exception_groups import unwrap_groups
from statemachines.common.errors import LeaseLost
from statemachines.recipes import DEFAULT_TTL_S
from statemachines.recipes.lock import Lock

TOKEN_ENV_VAR = "PAXOS_LOCK_TOKEN"  # noqa: S105 - not a secret
"""Environment variable that passes the fencing token to the program."""

KILL_GRACE_LEASE_FRACTION = 0.05
"""Time from SIGTERM to SIGKILL after the lock is lost, as a fraction of the lease.

The lock holder treats the lease as expired after 90% of its duration. The program must exit within
the remaining 10%, before the cluster expires the lease.
"""

FORWARDED_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)
"""Signals that are forwarded to the program."""

OPTIONAL_FORWARDED_SIGNALS = (signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
"""Signals that are forwarded to the program, unless they were set to be ignored at startup.

The program inherits the ignored setting.
"""


class LockOptions(NamedTuple):
    """The parsed command-line arguments."""

    name: str
    shared: bool
    lease_s: float
    wait_s: float | None
    command: Sequence[str]


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("run a command on one machine at a time", "paxos lock nightly-report -- echo 'I have it'"),
        (
            "fail immediately if the lock is held",
            "paxos lock nightly-report --wait 0 -- echo 'I have it'",
        ),
    ],
)
@click.argument("name", metavar="NAME")
@click.argument("command", nargs=-1, type=click.UNPROCESSED, metavar="[-- COMMAND...]")
@click.option(
    "--shared", is_flag=True, help="Take a shared (read) lock instead of an exclusive one."
)
@click.option(
    "--wait",
    "wait_s",
    type=DurationParam(min=0),
    metavar="DURATION",
    help="Exit with status 1 if the lock is not acquired within this time. Default: wait forever.",
)
@click.option(
    "--lease",
    "lease_s",
    type=DurationParam(min=1),
    default=DEFAULT_TTL_S,
    show_default=True,
    metavar="DURATION",
    help="Lease duration: how long the lock stays held if this machine crashes.",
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
    """Run a command while holding a distributed lock.

    Acquires the lock NAME, runs COMMAND, and exits with COMMAND's status. Waiting clients get the
    lock in FIFO order. The fencing token is passed in PAXOS_LOCK_TOKEN. Without COMMAND, the lock
    is held until this process is interrupted.

    If no replica is reachable for the duration of the lease, the lock is lost: COMMAND is
    terminated, and the exit status is 3. COMMAND and its child processes are also terminated if
    this process is killed, or is suspended until the lease expires.
    """
    if command and target.json:
        raise click.UsageError("--json cannot be used with COMMAND, which writes its own output")
    if command and shutil.which(command[0]) is None:
        raise click.UsageError(f"program {command[0]!r} not found")
    options = LockOptions(name, shared, lease_s, wait_s, command)
    try:
        status = run(_run_with_lock, target, options)
    except TimeoutError as error:
        raise CommandError(Exit.REFUSED, f"the lock is held by another client: {error}") from error
    except LeaseLost as error:
        suffix = ", and the program was ended" if command else ""
        raise CommandError(Exit.UNKNOWN, f"{error}{suffix}") from error
    sys.exit(status)


async def _run_with_lock(target: Target, options: LockOptions) -> int:
    """Hold the lock while the program runs, and return the exit status."""
    runner = _ProgramRunner()
    extra_signals = [
        each for each in OPTIONAL_FORWARDED_SIGNALS if signal.getsignal(each) != signal.SIG_IGN
    ]
    with trio.open_signal_receiver(*FORWARDED_SIGNALS, *extra_signals) as signals, unwrap_groups():
        async with open_client(target) as client, trio.open_nursery() as nursery:
            nursery.start_soon(runner.forward_signals, signals)
            cluster_lock = Lock(
                client,
                options.name,
                shared=options.shared,
                seconds=options.lease_s,
                wait=options.wait_s,
                owner=f"{socket.gethostname()} {os.getpid()}",
            )
            with runner.cancel_scope:
                async with cluster_lock:
                    if options.command:
                        await runner.run(
                            options.command,
                            cluster_lock,
                            KILL_GRACE_LEASE_FRACTION * options.lease_s,
                        )
                    else:
                        _print_acquired(target, options.name, cluster_lock.token)
                        await trio.sleep_forever()
            nursery.cancel_scope.cancel()
    return runner.status


def _print_acquired(target: Target, name: str, token: int) -> None:
    if target.json:
        print_json({"event": "held", "name": name, "token": token})
    else:
        print_line(f"{name} is locked (token {token})")


class _ProgramRunner:
    """The running program and its exit status.

    Attributes:
        cancel_scope: Cancelled by a signal that arrives before the program is started.
        status: The exit status. As in a shell, it is 128 + N after signal N.
    """

    def __init__(self) -> None:
        self.cancel_scope = trio.CancelScope()
        self.status = 0
        self._process: SupervisedProcess | None = None
        self._pending_signals: list[int] | None = None  # signals received during startup
        # In its own process group the program could not read from the terminal.
        self._new_process_group = not os.isatty(0)

    async def forward_signals(self, signals: AsyncIterator[int]) -> None:
        """Forward signals to the program."""
        async for number in signals:
            if self._process is not None:
                # The terminal sends Ctrl-C and Ctrl-\ to the program too.
                if self._new_process_group or number not in (signal.SIGINT, signal.SIGQUIT):
                    await self._process.send_signal(number)
            elif self._pending_signals is not None:
                self._pending_signals.append(number)
            else:
                self.status = 128 + number
                self.cancel_scope.cancel()

    async def run(self, command: Sequence[str], cluster_lock: Lock, grace_s: float) -> None:
        """Run the program to completion, and terminate it on cancellation.

        Raises:
            CommandError: The program cannot be started.
            LeaseLost: The lease was not renewed in time, and the watchdog ended the program.
        """
        self._pending_signals = []
        try:
            async with open_supervised_process(
                command,
                {**os.environ, TOKEN_ENV_VAR: str(cluster_lock.token)},
                seconds_left=lambda: cluster_lock.seconds_left,
                grace_s=grace_s,
                new_process_group=self._new_process_group,
            ) as process:
                self._process = process
                for number in self._pending_signals:
                    await process.send_signal(number)
                status = await process.wait()
        except StartFailed as error:
            raise CommandError(Exit.USAGE, str(error)) from error
        if process.expired:
            raise LeaseLost("the lock was lost: its lease was not renewed in time")
        self.status = 128 - status if status < 0 else status
