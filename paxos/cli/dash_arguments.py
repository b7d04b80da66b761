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

MARK = "\0"
"""Prefix that hides a value from the option parser. A process argument cannot contain NUL."""

NEAR = 0.7
"""Similarity (0 to 1) at which an argument is treated as a mistyped option."""

_LIKE_AN_OPTION = re.compile(r"--?[A-Za-z][A-Za-z0-9_-]*(=.*)?", re.DOTALL)


def mark_values(command: click.Command, args: Sequence[str], any_text: int) -> list[str]:
    """Return the arguments, with ``MARK`` prepended to values that start with a dash.

    Args:
        command: The command that defines the options.
        args: The raw arguments.
        any_text: How many positional values may be arbitrary text, even text like ``--verbose``.
    """
    following = _following(command)
    values: list[int] = []
    like_options: list[int] = []
    plain, place = 0, 0
    while place < len(args) and args[place] != "--":
        arg = args[place]
        taken = _taken(arg, following)
        if taken is not None:
            place += taken
        elif arg[:1] != "-" or arg == "-":
            plain += 1
        elif _LIKE_AN_OPTION.fullmatch(arg):
            like_options.append(place)
        else:
            values.append(place)
        place += 1
    plain += max(0, len(args) - place - 1)
    mistyped = (
        difflib.get_close_matches(args[each].partition("=")[0], following, cutoff=NEAR)
        for each in like_options
    )
    if plain + len(values) + len(like_options) <= any_text and not any(mistyped):
        values += like_options
    return [MARK + arg if place in values else arg for place, arg in enumerate(args)]


def unmark(value: Any) -> Any:
    """Remove ``MARK`` from a parsed value."""
    if isinstance(value, str):
        return value.removeprefix(MARK)
    if isinstance(value, list | tuple):
        return type(value)(unmark(each) for each in value)
    return value


def _following(command: click.Command) -> dict[str, int]:
    """Return the number of arguments that each option takes."""
    following = {"-h": 0, "--help": 0}
    for option in command.params:
        if isinstance(option, click.Option):
            count = 0 if option.is_flag or option.count else option.nargs
            following |= dict.fromkeys((*option.opts, *option.secondary_opts), count)
    return following


def _taken(arg: str, following: Mapping[str, int]) -> int | None:
    """Return how many following arguments ``arg`` consumes, or None if it is not an option."""
    name, equals, _ = arg.partition("=")
    if name in following:
        return 0 if equals else following[name]
    if arg[:1] != "-" or arg[:2] in ("-", "--"):
        return None
    for place, letter in enumerate(arg[1:], 2):  # combined short options, as in -kn3
        count = following.get(f"-{letter}")
        if count is None:
            return None
        if count:
            return count if place == len(arg) else count - 1
    return 0
