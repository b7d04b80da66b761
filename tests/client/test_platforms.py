"""Environments in which the client cannot run give one error that names the cause."""

from __future__ import annotations

import selectors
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
