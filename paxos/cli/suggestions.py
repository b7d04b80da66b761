"""Suggestions for an unknown command name ("did you mean ...?").

Checks for synonyms from other tools, for typos, and for the same name in another command group.
"""

from __future__ import annotations

from collections.abc import Sequence
from difflib import get_close_matches
from typing import Final

import click

SYNONYMS: Final = {
    "add": ("put", "submit"),
    "all": ("list",),
    "bench": ("bench",),
    "benchmark": ("bench",),
    "cat": ("get", "show"),
    "changes": ("history", "watch"),
    "check": ("scrub",),
    "create": ("put", "submit", "init", "add"),
    "del": ("delete", "remove", "cancel"),
    "delete": ("remove", "cancel"),
    "describe": ("show", "get", "explain"),
    "dump": ("export", "backup"),
    "edit": ("put", "update"),
    "erase": ("snapshot --purge",),
    "fetch": ("get", "show"),
    "follow": ("watch",),
    "found": ("init",),
    "get": ("show", "list"),
    "health": ("status",),
    "info": ("show", "status"),
    "insert": ("put",),
    "join": ("add",),
    "kill": ("cancel", "remove"),
    "load": ("import", "restore"),
    "log": ("logs", "history", "watch"),
    "ls": ("list", "status"),
    "new": ("init", "submit", "add"),
    "ps": ("status", "list"),
    "purge": ("snapshot --purge",),
    "read": ("get", "show"),
    "rm": ("delete", "remove", "cancel"),
    "remove": ("delete", "cancel"),
    "replay": ("incident",),
    "run": ("serve", "submit"),
    "save": ("put", "backup"),
    "server": ("serve",),
    "set": ("put", "update"),
    "show": ("get", "status", "list"),
    "start": ("serve", "submit"),
    "stop": ("cancel", "remove"),
    "tail": ("logs", "watch"),
    "unset": ("delete",),
    "update": ("put",),
    "upsert": ("put",),
    "verify": ("scrub",),
    "write": ("put",),
}
"""Maps other tools' command names to their equivalents in this CLI.

The first equivalent that exists in the current command group is suggested. It may have options.
"""


def suggest_commands(name: str, names: Sequence[str], ctx: click.Context) -> list[str]:
    """Return the command lines that the user probably meant.

    Args:
        name: The unknown command name.
        names: The commands of the current group.
        ctx: The context of that group.
    """
    name = name.lower()
    prefix = " ".join(["paxos", *_command_path(ctx)])
    synonyms = [other for other in SYNONYMS.get(name, ()) if other.split()[0] in names][:1]
    matches = synonyms or ([name] if name in names else get_close_matches(name, names, n=1))
    return [f"{prefix} {each}" for each in matches] or _find_in_all_groups(name, ctx.find_root())


def _command_path(ctx: click.Context) -> list[str]:
    """Return the group names from the root to ``ctx``, without the program name."""
    return [] if ctx.parent is None else [*_command_path(ctx.parent), ctx.info_name or ""]


def _find_in_all_groups(name: str, root: click.Context) -> list[str]:
    """Return the commands with exactly this name, at the top level and in every group."""
    program = root.command
    assert isinstance(program, click.Group)
    top_level_names = program.list_commands(root)
    matches = [f"paxos {name}"] if name in top_level_names else []
    for top_level_name in top_level_names:
        group = program.get_command(root, top_level_name)
        if isinstance(group, click.Group) and name in group.list_commands(root):
            matches.append(f"paxos {top_level_name} {name}")
    return matches
