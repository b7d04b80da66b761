"""Release 0.9.0 opens a directory that has an index cache, and leaves none that would be used."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from paxos.testing.processes import free_base_port
from tests.golden import release

ROOT = Path(__file__).parents[2]


@pytest.mark.slow
def test_node_with_an_index_cache_is_downgraded_and_upgraded(unpacked, tmp_path):
    url, old = f"tcp://127.0.0.1:{free_base_port(1)}", unpacked(release.V0_9)
    caches = []
    for number, library in enumerate([old, ROOT, old, ROOT], 1):
        output = subprocess.check_output(
            [sys.executable, "-m", "tests.upgrade.index_cache_program", "data", url],
            env=release.environment(library) | {"PYTHONPATH": f"{library}{os.pathsep}{ROOT}"},
            cwd=tmp_path,
        )
        assert int(output) == 1000 * number
        caches.append(list(tmp_path.rglob("*.cache")))
    assert list(map(len, caches)) == [0, 1, 1, 1]
    assert caches[1] == caches[2] != caches[3]
