"""Arguments that begin with a dash are accepted as values, but mistyped options are rejected."""

from __future__ import annotations

from typing import Any

import click
import pytest
from click.testing import CliRunner, Result

from paxos.cli.help_examples import CommandWithExamples
from tests.cli.replicas import Replicas


@click.command(cls=CommandWithExamples, free_text_args=2)
@click.argument("key")
@click.argument("value", required=False)
@click.option("--if-value")
@click.option("--if-absent", is_flag=True)
@click.option("-k", "--keys-only", is_flag=True)
@click.option("-n", "--limit", type=int)
def put(**given: Any) -> None:
    """Say what was understood."""
    click.echo(" ".join(f"{name}={value!r}" for name, value in sorted(given.items()) if value))


@click.command(cls=CommandWithExamples)
@click.argument("numbers", nargs=-1, type=int)
def add(numbers: tuple[int, ...]) -> None:
    """Take any number of arguments."""
    click.echo(sum(numbers))


def run(command: click.Command, *arguments: str) -> Result:
    return CliRunner().invoke(command, arguments)


@pytest.mark.parametrize(
    "value",
    [
        "-5",
        "-0.5",
        "-.5",
        "-",
        "-5h",
        "-x",
        "-hello",
        "-Xmx512m",
        "--verbose",
        "-x y",
        "--a: b",
        "-ä",
    ],
)
def test_value_with_a_leading_dash_is_accepted_verbatim(value: str) -> None:
    assert run(put, "k", value).output == f"key='k' value={value!r}\n"
    assert run(put, "--if-absent", "k", value, "--if-value", value).output == (
        f"if_absent=True if_value={value!r} key='k' value={value!r}\n"
    )
    assert run(put, value).output == f"key={value!r}\n"
    assert run(put, "--", "k", value).output == f"key='k' value={value!r}\n"


def test_options_still_parse_next_to_a_value_with_a_leading_dash() -> None:
    told = "if_value='-1' key='k' keys_only=True limit=-3 value='-5'\n"
    for arguments in (["-n", "-3", "--if-value=-1", "-k"], ["-kn", "-3", "--if-value", "-1"]):
        assert run(put, "k", "-5", *arguments).output == told
    assert "Usage" in run(put, "k", "-h", "--help").output


@pytest.mark.parametrize(
    "arguments",
    [("k", "--if-absnt"), ("k", "--if-valeu=5"), ("k", "v", "--force"), ("k", "v", "-x")],
)
def test_mistyped_option_is_rejected_instead_of_parsed_as_a_value(
    arguments: tuple[str, ...],
) -> None:
    result = run(put, *arguments)
    assert result.exit_code == 2
    assert "No such option" in result.output
    assert "write -- in front of it" in result.output


def test_negative_numbers_are_parsed_as_arguments() -> None:
    assert run(add, "-5", "3", "-1").output == "-3\n"
    assert "No such option" in run(add, "3", "--all").output


@pytest.mark.slow
def test_keys_and_values_with_dashes_are_written_and_read_back(tcp_cluster: Replicas) -> None:
    assert tcp_cluster("config", "put", "dashes/offset", "-5").exit_code == 0
    assert tcp_cluster("config", "put", "-dash", "--verbose").exit_code == 0
    assert tcp_cluster("config", "get", "dashes/offset").output == "-5\n"
    assert tcp_cluster("config", "get", "-dash").output == "--verbose\n"
    assert tcp_cluster("config", "put", "dashes/offset", "-6", "--if-value", "-5").exit_code == 0
    assert tcp_cluster("config", "delete", "-dash").exit_code == 0
