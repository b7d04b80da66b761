"""One real replica for the tests that need a process to talk to."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.replicas import Replicas
from tests.runtime.conftest import (  # noqa: F401 - pytest finds them by name
    autojump_clock,
    ledger_name,
    memory_cluster,
    pytest_pyfunc_call,
)


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The cluster file of a cluster that is served; each test writes keys of its own."""
    replicas = Replicas(tmp_path_factory.mktemp("served") / "cluster", "tcp", 1, "segments")
    try:
        replicas.start(1)
        yield replicas.config
    finally:
        replicas.close()
