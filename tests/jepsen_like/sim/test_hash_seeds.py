"""State machines must not depend on string hashes, which differ between processes."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


def output_with_hash_seed(hash_seed: str) -> list[str]:
    """Run the state machines in a process of their own."""
    done = subprocess.run(
        [sys.executable, "-m", "tests.jepsen_like.sim.state_machines"],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        check=True,
    )
    return done.stdout.splitlines()


@pytest.mark.slow
@pytest.mark.gate
def test_state_machine_output_is_independent_of_the_hash_seed() -> None:
    one, other = output_with_hash_seed("1"), output_with_hash_seed("2")
    assert len(one) > 60
    assert one == other
