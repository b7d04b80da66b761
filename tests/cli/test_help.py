"""Every command of both CLIs prints its help. CI also runs this with the oldest allowed click."""

from __future__ import annotations

from collections.abc import Iterator

import click
import pytest
from click.testing import CliRunner

from jepsen_like.cli.program import cli as jepsen_like
from paxos.cli.json_fields import JSON_FIELDS
from paxos.cli.program import main as paxos


def commands(command: click.Command, *path: str) -> Iterator[tuple[str, ...]]:
    """Yield the paths of a command and all its subcommands."""
    yield path
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            below = command.get_command(context, name)
            assert below is not None
            yield from commands(below, *path, name)


@pytest.mark.parametrize("program", [paxos, jepsen_like], ids=["paxos", "jepsen_like"])
def test_every_command_prints_its_help(program: click.Group) -> None:
    asked = list(commands(program))
    assert len(asked) > 5
    for words in asked:
        told = CliRunner().invoke(program, [*words, "--help"], catch_exceptions=False)
        assert told.exit_code == 0, words
        assert told.output.startswith("Usage: "), words


@pytest.mark.parametrize("name", JSON_FIELDS)
def test_help_lists_the_json_fields(name: str) -> None:
    text = CliRunner().invoke(paxos, [*name.split(), "--help"]).output
    options, _, fields = text.partition("\nJSON output:\n")
    assert "--json" in options
    assert JSON_FIELDS[name].split()[0] in fields
