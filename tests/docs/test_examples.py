"""Every program in ``examples`` runs to completion in an empty directory."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.pages import ROOT

SERVICE = ROOT / "examples" / "counter_service.py"
"""It runs until it is stopped. The README's test starts three instances of it."""
EXAMPLES = sorted(set((ROOT / "examples").rglob("*.py")) - {SERVICE})
TIMEOUT_S = 300.0


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("example", EXAMPLES, ids=lambda path: path.stem)
def test_example_succeeds_in_an_empty_directory(example: Path, tmp_path: Path) -> None:
    child = subprocess.run(
        [sys.executable, "-W", "error", str(example)],
        cwd=tmp_path,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert child.returncode == 0, child.stdout + child.stderr
