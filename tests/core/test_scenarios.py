"""Each scenario file matches the trace that its directives produce."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.core.scenario_runner import SCENARIOS, run_scenario


@pytest.mark.parametrize("path", sorted(SCENARIOS.glob("*.txt")), ids=lambda path: path.stem)
def test_scenario_produces_its_recorded_trace(path: Path) -> None:
    told = path.read_text()
    assert run_scenario(told) == told
