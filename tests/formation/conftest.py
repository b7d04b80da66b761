"""A deployment whose processes end with the test."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.formation.deployment import Deployment
from tests.formation.shop_cluster import ShopCluster
from tests.runtime.conftest import pytest_pyfunc_call  # noqa: F401 - runs coroutine tests


@pytest.fixture
def hosts(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Deployment]:
    deployment = Deployment(tmp_path, getattr(request, "param", "tcp"))
    yield deployment
    deployment.kill(list(deployment.processes))


@pytest.fixture
def shops(hosts: Deployment) -> ShopCluster:
    return ShopCluster(hosts)
