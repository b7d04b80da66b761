"""The click command group and the entry point.

A failure of the harness exits with ``BAD_INPUT``, so that it is never mistaken for a verdict.
"""

from __future__ import annotations

import sys
import traceback

import click

from jepsen_like.cli.check import check_command
from jepsen_like.cli.exits import ExitCode
from jepsen_like.cli.explore import explore_command
from jepsen_like.cli.life import life_command
from jepsen_like.cli.mutants import mutants_command
from jepsen_like.cli.report import report_command
from jepsen_like.cli.run import run_command
from jepsen_like.cli.simulate import simulate_command
from paxos.core.errors import PaxosError


@click.group()
def cli() -> None:
    """Test replicated state machines with fault injection, and check recorded histories."""


cli.add_command(run_command)
cli.add_command(life_command)
cli.add_command(check_command)
cli.add_command(report_command)
cli.add_command(simulate_command)
cli.add_command(explore_command)
cli.add_command(mutants_command)


def main() -> None:
    """Run the command line and exit with the command's status."""
    try:
        status = int(cli.main(standalone_mode=False) or ExitCode.PASSED)
    except click.exceptions.Abort:
        status = ExitCode.BAD_INPUT
    except click.ClickException as error:
        error.show()
        status = ExitCode.BAD_INPUT
    except (PaxosError, OSError) as error:
        click.echo(f"error: {error}", err=True)
        status = ExitCode.BAD_INPUT
    except Exception:  # noqa: BLE001 - a crash must not exit with the status of a verdict
        traceback.print_exc()
        status = ExitCode.BAD_INPUT
    sys.exit(status)
