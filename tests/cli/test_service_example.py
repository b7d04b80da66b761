"""``examples/service.sh`` runs over each transport and prints the expected output."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from paxos.testing.processes import free_base_port
from tests.cli.launcher import EXAMPLE, directory_with_paxos
from tests.cli.replicas import find_processes

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("transport", ["tcp", "ws"])
def test_service_example_over_each_transport_runs_and_cleans_up(
    tmp_path: Path, transport: str
) -> None:
    for name in ("bin", "empty", "temporary"):
        (tmp_path / name).mkdir()
    path = f"{directory_with_paxos(tmp_path / 'bin')}:{os.environ['PATH']}"
    done = subprocess.run(
        ["bash", str(EXAMPLE), transport, str(free_base_port(3))],
        cwd=tmp_path / "empty",
        env=os.environ | {"PATH": path, "TMPDIR": str(tmp_path / "temporary")},
        capture_output=True,
        text=True,
        timeout=180,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    told = done.stdout.splitlines()
    assert sum('"event":"ready"' in line for line in told) == 4
    assert sum(f"{transport}://127.0.0.1" in line and "leader" in line for line in told) == 1
    assert told.count("25") == 1
    assert told.count("30") == 1
    assert "rejected: the value has already changed" in told
    assert [line.split()[-1] for line in told[-2:]] == ["25", "30"]
    assert list((tmp_path / "temporary").iterdir()) == []
    assert list((tmp_path / "empty").iterdir()) == []
    assert find_processes(str(tmp_path)) == []
