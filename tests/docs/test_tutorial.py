"""The tutorial's example stays short. ``test_pages.py`` runs the page itself."""

import ast

from tests.docs.pages import ROOT

EXAMPLE = ROOT / "examples" / "inventory"


def test_tutorial_state_machine_has_at_most_60_lines() -> None:
    assert len((EXAMPLE / "inventory.py").read_text(encoding="utf-8").splitlines()) <= 60


def test_tutorial_fault_test_is_one_statement() -> None:
    module = ast.parse((EXAMPLE / "test_inventory.py").read_text(encoding="utf-8"))
    statements = [ast.unparse(each) for each in module.body if not isinstance(each, ast.ImportFrom)]
    assert statements == ["test_inventory = cluster_test(machine)"]
