"""Arguments that begin with a dash, as people type them: ``paxos config put offset -5``.

Owns which words of a command line are options and which are values. It guards that a mistyped
option is never taken for a value: what could be one is refused, as click does.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping, Sequence
from typing import Any

import click

MARK = "\0"
"""In front of a value while the options are found; no argument of a process can hold it."""

NEAR = 0.7
"""From how much likeness on, of 1, a word is taken for a mistyped option."""

_LIKE_AN_OPTION = re.compile(r"--?[A-Za-z][A-Za-z0-9_-]*(=.*)?", re.DOTALL)


def mark_values(command: click.Command, args: Sequence[str], any_text: int) -> list[str]:
    """Return the arguments, with a mark in front of values that begin with a dash.

    Args:
        command: Says which options there are.
        args: As they were typed.
        any_text: Up to how many values one may be any text, even one like ``--verbose``.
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
    """Return what was parsed as it was typed."""
    if isinstance(value, str):
        return value.removeprefix(MARK)
    if isinstance(value, list | tuple):
        return type(value)(unmark(each) for each in value)
    return value


def _following(command: click.Command) -> dict[str, int]:
    """Return how many arguments follow each option."""
    following = {"-h": 0, "--help": 0}
    for option in command.params:
        if isinstance(option, click.Option):
            count = 0 if option.is_flag or option.count else option.nargs
            following |= dict.fromkeys((*option.opts, *option.secondary_opts), count)
    return following


def _taken(arg: str, following: Mapping[str, int]) -> int | None:
    """Return how many arguments follow ``arg`` as its values, or None if it is no option."""
    name, equals, _ = arg.partition("=")
    if name in following:
        return 0 if equals else following[name]
    if arg[:1] != "-" or arg[:2] in ("-", "--"):
        return None
    for place, letter in enumerate(arg[1:], 2):  # several in one, as in -kn3
        count = following.get(f"-{letter}")
        if count is None:
            return None
        if count:
            return count if place == len(arg) else count - 1
    return 0
