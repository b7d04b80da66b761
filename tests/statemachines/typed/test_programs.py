"""Random programs have the effect that they have on an ordinary dataclass, or fail cleanly."""

import hashlib
import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from statemachines.common import key_index
from tests.statemachines.typed import index_programs

ROOT = Path(__file__).parents[3]


def run(module, programs, hash_seed):
    child = subprocess.run(
        [sys.executable, "-m", f"tests.statemachines.typed.{module}", "0", str(programs)],
        cwd=ROOT,
        env=os.environ | {"PYTHONHASHSEED": str(hash_seed)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert child.returncode == 0, child.stderr
    return json.loads(child.stdout)


@pytest.mark.parametrize(
    "programs",
    [pytest.param(1500, marks=pytest.mark.slow), pytest.param(100_000, marks=pytest.mark.nightly)],
)
def test_programs_match_an_ordinary_dataclass_on_running_and_restored_replicas(programs):
    counts = run("programs", programs, hash_seed=1)
    assert counts == run("programs", programs, hash_seed=2)
    assert counts["applied"] > programs / 2
    assert counts["raised"] > programs / 10
    assert programs / 200 < counts["refused"] < programs / 10


@pytest.mark.parametrize(
    "programs",
    [pytest.param(1000, marks=pytest.mark.slow), pytest.param(100_000, marks=pytest.mark.nightly)],
)
def test_indexes_match_a_reference_on_plain_instances_and_on_every_replica(programs):
    counts = run("index_programs", programs, hash_seed=1)
    assert counts == run("index_programs", programs, hash_seed=2)
    assert counts["applied"] > programs / 2
    assert counts["raised"] > programs / 10


@pytest.mark.parametrize("seed", range(4))
def test_indexes_match_a_reference_in_a_few_programs(seed, monkeypatch):
    monkeypatch.setattr(key_index, "_BLOCK_KEYS_MAX", 4)
    counts = Counter()
    index_programs.check_state(seed, counts, hashlib.sha256())
    assert counts["applied"]
