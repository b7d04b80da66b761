"""Environments in which the client cannot run give one error that names the cause."""

from __future__ import annotations

import selectors
import subprocess
import sys
from types import SimpleNamespace
from typing import Any

import pytest

import paxos
from tests.client.flavors import FLAVORS

PATCHERS = {
    "gevent": ("gevent.monkey", "is_module_patched"),
    "eventlet": ("eventlet.patcher", "is_monkey_patched"),
}


@pytest.mark.parametrize("library", PATCHERS)
def test_gevent_or_eventlet_monkey_patching_is_rejected(
    library: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    module, function = PATCHERS[library]
    patched: list[str] = []
    monkeypatch.setitem(sys.modules, module, SimpleNamespace(**{function: patched.__contains__}))
    paxos.blocking.open_client("tcp://127.0.0.1:7001").close()  # importing it is harmless
    patched += ["thread", "threading"]
    with pytest.raises(paxos.ConfigurationInvalid, match=f"{library}.*gthread"):
        paxos.blocking.open_client("tcp://127.0.0.1:7001")


@pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)
def test_unsupported_platform_error_lists_the_supported_systems(
    run: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(selectors, "DefaultSelector", selectors.SelectSelector)
    with pytest.raises(paxos.ConfigurationInvalid, match="On Windows, use WSL"):
        run(None, lambda module: module.open_client("tcp://127.0.0.1:7001"))


AS_ON_WINDOWS = """
import asyncio, click, ctypes, structlog, sys, trio, zoneinfo
sys.platform, ctypes.CDLL = "win32", None
sys.modules.update(fcntl=None, resource=None)
import paxos, paxos.cli
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    [
        "paxos.open_node(data='data')",
        "paxos.blocking.open_local()",
        "paxos.open_edge",
        "paxos.cli.main(['serve'])",
        "paxos.cli.main(['status'])",
    ],
)
def test_every_entry_point_names_windows(call, tmp_path):
    command = [sys.executable, "-c", AS_ON_WINDOWS + call]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode and "On Windows, use WSL" in done.stderr.splitlines()[-1]
