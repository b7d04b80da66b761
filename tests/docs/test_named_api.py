"""The names that the manual gives to the Python API exist, at run time and for type checkers."""

from __future__ import annotations

import ast
import re
from pathlib import Path
from pkgutil import resolve_name

import paxos

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *sorted((ROOT / "docs").rglob("*.md"))]

NOT_PYTHON = {"paxos.conf", "paxos.env", "paxos.example.com", "paxos.secret", "paxos.sysusers"}
"""File and host names."""


def exists(name: str) -> bool:
    try:
        resolve_name(name)
    except AttributeError, ImportError:
        return False
    return True


def test_every_dotted_name_in_the_manual_exists() -> None:
    pattern = re.compile(r"(?<![\w./-])(?:paxos|typed)(?:\.[A-Za-z_]\w*)+")
    names = {name for page in PAGES for name in pattern.findall(page.read_text())} - NOT_PYTHON
    assert {"paxos.open_node", "paxos.blocking.open_client", "typed.Machine"} <= names
    qualified = [f"paxos.{name}" if name.startswith("typed.") else name for name in sorted(names)]
    assert [name for name in qualified if not exists(name)] == []


def test_every_exception_in_the_error_table_is_exported() -> None:
    table = (ROOT / "docs/develop/client.md").read_text().partition("| exception |")[2]
    names = re.findall(r"^\| `(\w+)`", table.partition("\n\n")[0], re.MULTILINE)
    assert {"AdminRefused", "OutcomeUnknown", "RequestInvalid"} <= set(names) <= set(paxos.__all__)


def test_type_checkers_see_exactly_the_exported_names() -> None:
    module = ast.parse(Path(paxos.__file__).read_text())
    (block,) = [
        each.body
        for each in module.body
        if isinstance(each, ast.If) and ast.unparse(each.test) == "TYPE_CHECKING"
    ]
    assert {name.name for each in block for name in each.names} == set(paxos.__all__)
    functions = [each.name for each in module.body if isinstance(each, ast.FunctionDef)]
    assert "__getattr__" not in functions  # it would make every misspelled name valid


def test_both_import_paths_resolve_to_the_same_typed_module() -> None:
    from paxos.typed import Command
    from statemachines import typed

    assert (paxos.typed, Command) == (typed, typed.Command)
