"""A program of release 0.9.0 keeps the rounding that its hosting gave it."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from paxos.testing.processes import free_base_port
from tests.golden import release

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("till.py")


@pytest.mark.parametrize(
    ("hosting", "other", "tax"), [("trio", "blocking", "0.13"), ("blocking", "trio", "0.12")]
)
def test_rounding_survives_an_upgrade_and_then_another_hosting(
    tmp_path, unpacked, hosting, other, tax
):
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    old, new = unpacked(release.V0_9), PROGRAM.parents[2]
    runs = [(old, hosting), (old, hosting), (new, hosting), (new, hosting, "upgrade"), (new, other)]
    for count, (library, *arguments) in enumerate(runs, 1):
        output = subprocess.check_output(
            [sys.executable, PROGRAM, tmp_path, url, *arguments],
            env=release.environment(library),
            timeout=release.RUN_TIMEOUT_S,
        )
        state, plain = json.loads(output.splitlines()[-1])
        assert plain == [tax] * count
        assert set(state) == {tax}
        assert len(state) >= count
