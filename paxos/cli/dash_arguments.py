"""Support for values that start with a dash, as in ``paxos config put offset -5``.

Classifies each argument as an option or a value before click parses it. An argument that resembles
a mistyped option is never treated as a value, so click still rejects it.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping, Sequence
from typing import Any

import click

ESCAPE_PREFIX = "\0"
"""Prefix that hides a value from the option parser. A process argument cannot contain NUL."""

TYPO_SIMILARITY_MIN = 0.7
"""Similarity (0 to 1) at which an argument is treated as a mistyped option."""

_OPTION_PATTERN = re.compile(r"--?[A-Za-z][A-Za-z0-9_-]*(=.*)?", re.DOTALL)


def escape_dash_values(
    command: click.Command, args: Sequence[str], free_text_args: int
) -> list[str]:
    """Return the arguments, with ``ESCAPE_PREFIX`` prepended to values that start with a dash.

    Args:
        command: The command that defines the options.
        args: The raw arguments.
        free_text_args: How many positional values may be arbitrary text, even text like
            ``--verbose``.
    """
    arities = _option_arities(command)
    values: list[int] = []
    option_like_indexes: list[int] = []
    positional_count, index = 0, 0
    while index < len(args) and args[index] != "--":
        arg = args[index]
        consumed_count = _args_consumed(arg, arities)
        if consumed_count is not None:
            index += consumed_count
        elif arg[:1] != "-" or arg == "-":
            positional_count += 1
        elif _OPTION_PATTERN.fullmatch(arg):
            option_like_indexes.append(index)
        else:
            values.append(index)
        index += 1
    positional_count += max(0, len(args) - index - 1)
    typo_matches = (
        difflib.get_close_matches(args[each].partition("=")[0], arities, cutoff=TYPO_SIMILARITY_MIN)
        for each in option_like_indexes
    )
    if positional_count + len(values) + len(option_like_indexes) <= free_text_args and not any(
        typo_matches
    ):
        values += option_like_indexes
    return [ESCAPE_PREFIX + arg if index in values else arg for index, arg in enumerate(args)]


def unescape_value(value: Any) -> Any:
    """Remove ``ESCAPE_PREFIX`` from a parsed value."""
    if isinstance(value, str):
        return value.removeprefix(ESCAPE_PREFIX)
    if isinstance(value, list | tuple):
        return type(value)(unescape_value(each) for each in value)
    return value


def _option_arities(command: click.Command) -> dict[str, int]:
    """Return the number of arguments that each option takes."""
    arities = {"-h": 0, "--help": 0}
    for option in command.params:
        if isinstance(option, click.Option):
            count = 0 if option.is_flag or option.count else option.nargs
            arities |= dict.fromkeys((*option.opts, *option.secondary_opts), count)
    return arities


def _args_consumed(arg: str, arities: Mapping[str, int]) -> int | None:
    """Return how many following arguments ``arg`` consumes, or None if it is not an option."""
    name, equals, _ = arg.partition("=")
    if name in arities:
        return 0 if equals else arities[name]
    if arg[:1] != "-" or arg[:2] in ("-", "--"):
        return None
    for index, letter in enumerate(arg[1:], 2):  # combined short options, as in -kn3
        count = arities.get(f"-{letter}")
        if count is None:
            return None
        if count:
            return count if index == len(arg) else count - 1
    return 0
