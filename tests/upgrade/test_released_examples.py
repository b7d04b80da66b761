"""The examples of the release run on this tree as they were written."""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile

import pytest

from paxos.testing.processes import free_base_port
from tests.cli.test_cli_service_example import directory_with_paxos
from tests.golden import release

pytestmark = [pytest.mark.processes, pytest.mark.slow]

with tarfile.open(release.EXAMPLES) as archive:
    EXAMPLES = [each.name for each in archive if each.isfile()]


@pytest.mark.parametrize("example", EXAMPLES)
def test_example_of_the_release_ends_well_unchanged(example, tmp_path):
    with tarfile.open(release.EXAMPLES) as packed:
        packed.extractall(tmp_path, filter="data")
    if example.endswith(".sh"):
        command = ["bash", example, "tcp", str(free_base_port(3))]
    elif "/test_" in example:
        command = [sys.executable, "-m", "pytest", example]
    else:
        command = [sys.executable, "-W", "error", example]
    done = subprocess.run(
        command,
        cwd=tmp_path,
        env=os.environ | {"PATH": f"{directory_with_paxos(tmp_path)}:{os.environ['PATH']}"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
