"""The report of a user's module that hides one of this library's top-level packages."""

from importlib.machinery import PathFinder
from os.path import dirname, isfile, join, samefile


def report_name_clashes() -> None:
    """Name such a file. The import that fails later would only say that a module is missing.

    It is no error, because a program may not need the hidden package.
    """
    for name in ("statemachines", "transports"):
        # Not pathlib, whose import would slow the start of every command.
        ours = join(dirname(dirname(dirname(__file__))), name, "__init__.py")
        found = getattr(PathFinder.find_spec(name), "origin", None)
        if found and all(map(isfile, (found, ours))) and not samefile(found, ours):
            import logging

            logging.getLogger("paxos").warning(
                "%s hides the package %r of multipaxos: rename it", found, name
            )
