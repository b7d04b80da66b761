"""The ``mutants`` command, which runs the mutation tests of a source checkout.

This module only locates ``tests/mutation``, which defines the options and does the work.
"""

from __future__ import annotations

import importlib
import sys
from pathlib import Path

import click

from paxos.core.errors import PaxosError

CHECKOUT_DIR = Path(__file__).parents[2]


class CheckoutNotFound(PaxosError):
    """The package is not running from a source checkout, so the mutation tests are missing."""


@click.command(
    "mutants",
    context_settings={"ignore_unknown_options": True},
    add_help_option=False,
    short_help="Run the mutation tests (needs a source checkout).",
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def mutants_command(arguments: tuple[str, ...]) -> int:
    """Apply each mutant (a known bug) to a copy of the source, and check that a test fails."""
    if not (CHECKOUT_DIR / "tests" / "mutation" / "command.py").is_file():
        raise CheckoutNotFound(
            "mutants needs a source checkout that includes the tests, but there is none at"
            f" {CHECKOUT_DIR}; clone the repository and run this command in its root after"
            " `make test`"
        )
    if str(CHECKOUT_DIR) not in sys.path:
        sys.path.insert(0, str(CHECKOUT_DIR))
    command: click.Command = importlib.import_module("tests.mutation.command").mutants_command
    status: int = command.main(list(arguments), "mutants", standalone_mode=False)
    return status
