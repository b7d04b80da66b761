"""The command lines that ``--help`` shows, and the part of the shell's syntax that they use."""

from __future__ import annotations

import shlex
from pathlib import Path

import click

from paxos.cli import main

INPUT_FILES = {
    "logo.png": b"\x89PNG",
    "fleet.json": b'{"site-7": {"cam-3": {"fps": 25}}}',
    "site-7.yaml": b"cam-3:\n  fps: 25\n",
    "roll-out.json": b'{"then": [{"put": "model", "value": "v4"}]}',
    "detect": b"#!/bin/sh\ncat\n",
}


def collect_examples(command: click.Command) -> list[str]:
    """Return the examples of a command and of all its subcommands, without duplicates."""
    lines = [line for _, line in getattr(command, "examples", ())]
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            lines += collect_examples(command.get_command(context, name))
    return list(dict.fromkeys(lines))


EXAMPLES = collect_examples(main)


def split_pipeline(line: str, peers: str) -> list[list[str]]:
    """Return the words of each command in a line, without redirections and ``&``."""
    commands = [[]]
    words = iter(shlex.split(line.replace("$PAXOS_PEERS", peers)))
    for word in words:
        if word == "|":
            commands.append([])
        elif word == ">":
            next(words)
        elif word != "&" and not word.startswith("2>"):
            commands[-1].append(word)
    return commands


def write_input_files(directory: Path) -> None:
    """Create the files that the examples read."""
    for name, content in INPUT_FILES.items():
        (directory / name).write_bytes(content)
    (directory / "detect").chmod(0o755)
