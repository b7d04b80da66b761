"""Importing the core in a fresh process loads no I/O or concurrency modules.

Unlike the static import rules, this also sees the standard library's own imports. The child process
ignores site, the environment and the user directory. Its path has this tree and the installed
distributions, so an unwanted import would succeed and be noticed.
"""

from __future__ import annotations

import json
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.architecture.sources import ROOT, load_below

HEAVY = ("asyncio", "msgpack", "socket", "ssl", "structlog", "threading", "trio")

PROBE = """
import importlib, json, sys
sys.path[:0] = json.loads(sys.argv[1])
for name in json.loads(sys.argv[2]):
    importlib.import_module(name)
print(json.dumps(sorted(set(json.loads(sys.argv[3])) & set(sys.modules))))
"""


def loaded_after(modules: list[str], of: tuple[str, ...]) -> list[str]:
    """Return which of the modules ``of`` are loaded once ``modules`` are, in a clean process."""
    spec = find_spec("trio")
    assert spec is not None
    assert spec.origin is not None
    path = [str(ROOT), str(Path(spec.origin).parents[1])]
    arguments = [json.dumps(each) for each in (path, modules, of)]
    child = subprocess.run(
        [sys.executable, "-I", "-S", "-c", PROBE, *arguments],
        env={},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert child.returncode == 0, child.stderr
    found: list[str] = json.loads(child.stdout)
    return found


def test_importing_the_core_loads_no_heavy_modules() -> None:
    modules = [source.module for source in load_below("paxos.core")]
    assert "paxos.core.consensus.acceptor" in modules
    # In Python 3.14, ctypes itself imports threading.
    assert loaded_after(modules, HEAVY) == loaded_after(["ctypes"], ("threading",))


def test_importing_the_top_level_package_loads_no_heavy_modules() -> None:
    assert loaded_after(["paxos"], HEAVY) == []


@pytest.mark.slow
@pytest.mark.gate
def test_importing_the_simulator_loads_no_async_or_logging_library() -> None:
    modules = [source.module for source in load_below("jepsen_like.sim")]
    assert loaded_after(modules, ("trio", "structlog", "asyncio")) == []


def test_import_probe_detects_every_heavy_module() -> None:
    assert loaded_after(list(HEAVY), HEAVY) == list(HEAVY)
