"""The ``paxos`` command: the table of commands, and nothing that any one of them needs.

The law here is lazy loading: a command's module is imported when that command is asked for and
never before, so that ``paxos --help`` and shell completion stay quick. The one-line texts below
are shown by ``paxos --help`` instead of being read from the modules; a test compares them.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import click

from paxos.cli.exits import INTERRUPTED
from paxos.cli.help_examples import GroupWithExamples
from paxos.cli.standard_streams import standard_streams
from paxos.logging.escape import escape_block


class LazyGroup(GroupWithExamples):
    """A group whose commands are named as ``module:attribute`` and imported on use.

    Args:
        lazy: Name of the command -> (where it is, the line ``--help`` shows for it).
    """

    def __init__(self, *args: Any, lazy: Mapping[str, tuple[str, str]], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.lazy = lazy

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names in the order of the table, which is the order people need them in."""
        return list(self.lazy)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return one command, or None if there is none of that name."""
        if cmd_name not in self.lazy:
            return None
        module, _, attribute = self.lazy[cmd_name][0].partition(":")
        command = getattr(importlib.import_module(module), attribute)
        assert isinstance(command, click.Command)
        return command

    def invoke(self, ctx: click.Context) -> Any:
        """Run a command; if it is interrupted before it can say so itself, it ends as any would."""
        try:
            return super().invoke(ctx)
        except KeyboardInterrupt:
            ctx.exit(INTERRUPTED)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the table of commands without importing any of them."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, text) for name, (_, text) in self.lazy.items()])


class Program(LazyGroup):
    """The whole command line: the one place through which every command ends."""

    def main(self, *args: Any, **kwargs: Any) -> Any:
        """Run a command; what becomes of standard output changes nothing that it does."""
        with standard_streams():
            return super().main(*args, **kwargs)

    def make_context(self, *args: Any, **kwargs: Any) -> click.Context:
        """Read the arguments; they are users' text where an error names them."""
        with _shown_safely():
            return super().make_context(*args, **kwargs)

    def invoke(self, ctx: click.Context) -> Any:
        """Run a command; the same holds for its arguments."""
        with _shown_safely():
            return super().invoke(ctx)


@contextmanager
def _shown_safely() -> Iterator[None]:
    try:
        yield
    except click.UsageError as error:
        parameter = error.param if isinstance(error, click.MissingParameter) else None
        if parameter is not None and parameter.envvar and not error.message:
            way = f"Give it, or set {parameter.envvar} to the cluster.toml that `paxos init` wrote."
            error.message = way  # type: ignore[misc]
        if sys.stderr.isatty():  # click prints it, and would let the terminal obey it
            error.message = escape_block(error.message)  # type: ignore[misc]
        raise


COMMANDS = {
    "demo": (
        "paxos.cli.demo.command:demo",
        "Watch three replicas survive the death of their leader.",
    ),
    "init": (
        "paxos.cli.cluster.init:init",
        "Found a cluster: configuration file and data directories.",
    ),
    "serve": ("paxos.cli.cluster.serve:serve", "Run one replica until it is told to stop."),
    "edge": (
        "paxos.cli.cluster.edge:edge",
        "Keep a site's own copy of a part of the configuration, and answer from it.",
    ),
    "status": (
        "paxos.cli.cluster.status:status",
        "Show every replica: role, progress, digest, disk.",
    ),
    "explain": (
        "paxos.cli.cluster.explain:explain",
        "Say what writes wait for: which slot, who has voted, who is silent since when.",
    ),
    "doctor": (
        "paxos.cli.cluster.doctor:doctor",
        "Look for what would go wrong: disks, clocks, limits, addresses, certificates, replicas.",
    ),
    "replay": (
        "paxos.cli.cluster.replay:replay",
        "Run an incident again in the simulator, with the same elections.",
    ),
    "member": (
        "paxos.cli.member.command:member",
        "Show and change who takes part in the cluster.",
    ),
    "cert": (
        "paxos.cli.cert.command:cert",
        "Make, renew and revoke certificates.",
    ),
    "access": ("paxos.cli.access.command:access", "Say who may do what."),
    "transfer-leader": (
        "paxos.cli.cluster.leadership:transfer_leader",
        "Hand leadership over to another voter, without waiting for a timeout.",
    ),
    "config": (
        "paxos.cli.config.command:config",
        "Read, change and watch the replicated configuration.",
    ),
    "fleet": (
        "paxos.cli.fleet.table:fleet",
        "Show which site runs what, and which need a look.",
    ),
    "report": (
        "paxos.cli.fleet.report:report",
        "Say how a program on SITE is and what it runs, for `paxos fleet` and rollouts.",
    ),
    "rollout": (
        "paxos.cli.fleet.rollout:rollout",
        "Change settings at a few sites first, and at the others once those are well.",
    ),
    "lock": (
        "paxos.cli.lock:lock",
        "Run COMMAND while the lock NAME is held, and end with its exit status.",
    ),
    "task": (
        "paxos.cli.task.command:task",
        "Submit tasks to the replicated task log, and see what becomes of them.",
    ),
    "node": (
        "paxos.cli.task.node:node",
        "Show the nodes that run tasks, and keep new work from one.",
    ),
    "worker": (
        "paxos.cli.worker.command:worker",
        "Run tasks that are placed on a node, a program for each, until it is told to stop.",
    ),
    "bench": ("paxos.cli.bench.command:bench", "Measure running replicas in a closed loop."),
    "snapshot": (
        "paxos.cli.cluster.snapshot:snapshot",
        "Have nodes take a snapshot now, and free the log below it.",
    ),
    "quota": (
        "paxos.cli.cluster.quota:quota",
        "Show or change how much data a state machine may hold.",
    ),
    "backup": ("paxos.cli.data.backup:backup", "Write the whole replicated state to one file."),
    "restore": (
        "paxos.cli.data.backup:restore",
        "Found a new cluster in DIR that begins with the state of a backup.",
    ),
    "inspect": (
        "paxos.cli.data.inspection:inspect",
        "Read a node's log and say whether it is sound.",
    ),
    "scrub": (
        "paxos.cli.data.scrub:scrub",
        "Read everything a node has on disk and check every byte.",
    ),
    "recover": (
        "paxos.cli.data.recover:recover",
        "Found a new cluster in DIR from the data directories that are left.",
    ),
    "upgrade": (
        "paxos.cli.cluster.upgrade:upgrade",
        "Show each member's release, and raise the feature version of the cluster.",
    ),
}

CONFIG = "./cluster/cluster.toml"
SERVE = f"paxos serve --config {CONFIG}"
EXAMPLES = [
    ("see it work: needs nothing, cleans up after itself", "paxos demo"),
    ("found a cluster of three replicas on this machine", "paxos init ./cluster --replicas 3"),
    ("run each replica, in a terminal of its own", f"{SERVE} --node 1"),
    ("which cluster the commands below are about", f"export PAXOS_CONFIG={CONFIG}"),
    ("is it well?", "paxos status"),
    ("change something, everywhere", "paxos config put site-7/cam-3/fps 25"),
    ("and read it back", "paxos config get site-7/cam-3/fps"),
]

EXIT_STATUSES = """\b
Exit status, for every command:
  0  done
  1  refused, a condition was false, or the key is absent
  2  wrong usage or bad input
  3  the outcome is unknown: look before you repeat it
  4  no replica could be reached
  5  data is damaged
  6  done, but the answer could not be written
"""


def _print_version(ctx: click.Context, _param: click.Parameter, asked: bool) -> None:
    if asked:
        from paxos.runtime.status import version

        click.echo(f"paxos {version()}")
        ctx.exit()


@click.group(
    cls=Program,
    lazy=COMMANDS,
    examples=EXAMPLES,
    epilog=EXIT_STATUSES,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help="Show the version and exit.",
)
def main() -> None:
    """A small quorum of replicas that agrees on one log, and what lives on it."""
