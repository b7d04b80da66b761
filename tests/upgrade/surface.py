"""What scripts can call: the commands with their flags.

As a program, it prints these as JSON for the first release on the module path.
"""

from __future__ import annotations

import json

import click

from jepsen_like.cli.program import cli
from paxos.cli.program import main


def words(name, command):
    """Yield a command, and it with each flag, choice, variable and command that it takes."""
    yield name
    for option in command.params:
        if isinstance(option, click.Option):
            for flag in (*option.opts, *option.secondary_opts):
                yield f"{name} {flag}"
                yield from (f"{name} {flag} {each}" for each in getattr(option.type, "choices", ()))
            if option.envvar:
                yield f"{option.envvar}= {name}"
    if isinstance(command, click.Group):
        context = click.Context(command)
        for below in command.list_commands(context):
            yield from words(f"{name} {below}", command.resolve_command(context, [below])[1])


def commands():
    """Return the words of both command lines."""
    return [*words("paxos", main), *words("jepsen_like", cli)]


if __name__ == "__main__":
    print(json.dumps(commands()))
