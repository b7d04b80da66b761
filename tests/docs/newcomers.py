"""The machine of somebody who has only Python, git, a package index and a clone of this tree.

The pages of ``FROM_NOTHING`` install the package by their own lines, so their session must not find
it before: neither on PATH nor as a module of the directory that it works in.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

from tests.docs.pages import ROOT, Command

FROM_NOTHING = ("README.md", "docs/quickstart.md", "docs/tutorial.md")
PACKAGE = "multipaxos"

_REACHES_THE_INDEX = ("PIP_", "SSL_", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "ALL_PROXY")


def clone_into(home: Path) -> Path:
    """Return a clone of this tree in ``home``: committed as it stands, without what git ignores."""
    clone = home / PACKAGE
    nobody = ["-c", "user.name=tests", "-c", "user.email=tests@example.org", "-c", "gc.auto=0"]
    for step in (
        ["init", "--quiet", str(clone)],
        [f"--git-dir={clone}/.git", f"--work-tree={ROOT}", "add", "--all", str(ROOT)],
        [f"--git-dir={clone}/.git", *nobody, "commit", "--quiet", "--message", "This tree"],
        ["-C", str(clone), "reset", "--quiet", "--hard"],
    ):
        subprocess.run(["git", *step], cwd=ROOT, check=True)
    return clone


def environment(programs: Path) -> dict[str, str]:
    """Return variables with which a session finds Python, and no ``paxos``.

    Args:
        programs: An empty directory, for the ``python3`` that this environment was made from.
    """
    python = programs / "python3"
    base = sys._base_executable  # type: ignore[attr-defined]
    python.write_text(f'#!/bin/sh\nexec {shlex.quote(base)} "$@"\n', encoding="utf-8")
    python.chmod(0o755)
    others = [
        directory
        for directory in os.environ["PATH"].split(os.pathsep)
        if directory and not (Path(directory) / "paxos").exists()
    ]
    reach = {
        name: value
        for name, value in os.environ.items()
        if name.upper().startswith(_REACHES_THE_INDEX)
    }
    return reach | {
        "PATH": os.pathsep.join([str(programs), *others]),
        # Compile what is imported, when it is, and not all of matplotlib. False means: do not.
        "PIP_NO_COMPILE": "false",
        "PYTHONDONTWRITEBYTECODE": "",
        # The session stands in the clone, and must use what it installed.
        "PYTHONSAFEPATH": "1",
        # Where pip keeps its cache and its settings: the session has a home of its own.
        "XDG_CACHE_HOME": os.environ.get("XDG_CACHE_HOME") or str(Path.home() / ".cache"),
        "XDG_CONFIG_HOME": os.environ.get("XDG_CONFIG_HOME") or str(Path.home() / ".config"),
    }


def each_installing(commands: list[Command]) -> list[Command]:
    """Return the commands with each ``pip install`` made to install: it finds the package gone.

    pip leaves a release alone that has the number of the one to install, so the second line of a
    page would pass whatever it says. After each, ``paxos`` must answer.
    """
    proven: list[Command] = []
    for command in commands:
        if command.text.startswith("pip install "):
            gone = f"pip uninstall --yes --quiet {PACKAGE}"
            proven += [Command(command.line, gone, ()), command]
            proven += [Command(command.line, "paxos --help", ())]
        else:
            proven += [command]
    return proven


def index_answers(directory: Path) -> bool:
    """Whether pip can get a package here, asked with one that every installation needs."""
    pip = [sys.executable, "-m", "pip", "--retries", "0", "--timeout", "15"]
    asked = subprocess.run(
        [*pip, "download", "--quiet", "--no-deps", "--dest", str(directory), "hatchling"],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
    return asked.returncode == 0
