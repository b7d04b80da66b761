"""Running an example as a user would, from this tree or from the previous release."""

from __future__ import annotations

import ast
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

TIMEOUT_S = 300.0


def run_python(directory: Path, *arguments: str) -> None:
    child = subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert child.returncode == 0, child.stdout + child.stderr


def is_program(source: str) -> bool:
    """Return whether a module does more at its top level than define names."""
    return any(
        isinstance(statement, ast.If | ast.With | ast.For)
        or (isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Call))
        for statement in ast.parse(source).body
    )


def run_test_file(example: Path, directory: Path) -> None:
    (directory / "pytest.ini").touch()  # a user's defaults instead of this project's settings
    run_python(
        directory,
        *("-m", "pytest", str(example), "-c", "pytest.ini", "-W", "error", "--junitxml=report.xml"),
        *(f"--basetemp={directory / 'temporary'}", "--paxos-seed=1", "--paxos-budget=10"),
    )
    cases = list(ElementTree.parse(directory / "report.xml").iter("testcase"))
    assert any(case.find("skipped") is None for case in cases)
