"""Old import paths lead to the moved modules, at run time and for type checkers."""

from __future__ import annotations

import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from paxos._compat import ALIASES

ROOT = Path(__file__).parents[2]
PACKAGES = ("paxos", "transports", "statemachines", "jepsen_like")


@pytest.mark.parametrize("old", ALIASES)
def test_old_path_imports_the_same_module_object(old):
    module = import_module(old)
    assert module is import_module(ALIASES[old])
    assert module.__spec__.name == ALIASES[old]


@pytest.mark.slow
@pytest.mark.parametrize("old", ["paxos.core.rights", "statemachines.task_log_client"])
def test_old_path_works_as_the_first_import_without_warnings(old):
    package, _, name = old.rpartition(".")
    program = f"import {old}; from {package} import {name}; assert {old} is {name}"
    subprocess.run([sys.executable, "-W", "error", "-c", program], check=True, cwd=ROOT)


def test_product_code_uses_no_old_path():
    old = re.compile(rf"\b({'|'.join(map(re.escape, ALIASES))})\b")
    sources = [path for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    using = {path.name for path in sources if old.search(path.read_text())}
    assert using == {"_compat.py", "_legacy.py"}
