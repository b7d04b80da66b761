"""A new user's environment: only Python, git, packages to install and a clone of this tree.

The pages in ``CLEAN_INSTALL_PAGES`` install the package themselves, so their session must not find
it earlier, either on PATH or in the working directory.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, Command

CLEAN_INSTALL_PAGES = ("README.md", "docs/start/quickstart.md", "docs/start/tutorial.md")
PACKAGE = "multipaxos"

WHEELS = Path(sys.prefix) / "wheels"
"""Stands in for the package index, which a test worker's network does not reach."""


def require_wheels() -> None:
    """Skip the test if the packages were not downloaded. In CI, fail instead."""
    if not WHEELS.is_dir():
        give_up = pytest.fail if "CI" in os.environ else pytest.skip
        give_up("this test installs the package: run `make .venv/.wheels` first")


def clone_into(home: Path) -> Path:
    """Return a clone of this tree in ``home``, with uncommitted changes but no ignored files."""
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
    return {
        "PATH": os.pathsep.join([str(programs), *others]),
        # Skip byte-compilation at install time. pip reads "false" here as "do not compile".
        "PIP_NO_COMPILE": "false",
        "PYTHONDONTWRITEBYTECODE": "",
        # The session runs in the clone, but must import the installed package.
        "PYTHONSAFEPATH": "1",
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": str(WHEELS),
    }


def with_forced_reinstalls(commands: list[Command]) -> list[Command]:
    """Return the commands, with an uninstall before and a smoke test after each ``pip install``.

    pip skips a version that is already installed, so a page's second install command would
    otherwise always pass.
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
