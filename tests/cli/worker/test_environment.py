"""The cluster that a worker's tasks connect to by default."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from paxos import cluster
from paxos.cli.options import Target
from paxos.cli.worker.environment import export_target
from paxos.connect import target_from_environment
from paxos.security.options import read_options
from tests.cli.replicas import paxos

URL, OTHER_URL = "tls://127.0.0.1:1", "tcp://127.0.0.1:2"


@pytest.fixture
def file(tmp_path: Path) -> cluster.ClusterFile:
    done = paxos("init", str(tmp_path / "cluster"), "--replicas", "1", "--secure")
    assert done.exit_code == 0, done.output
    return cluster.load(tmp_path / "cluster" / "cluster.toml")


@pytest.fixture
def _stale_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"PEERS": OTHER_URL, "URL": OTHER_URL, "CLUSTER": "ab" * 16}.items():
        monkeypatch.setenv(f"PAXOS_{name}", value)


def endpoints(*urls: str) -> Target:
    return Target(urls, 1, False, None, {}, None)


@pytest.mark.usefixtures("_stale_variables")
def test_endpoints_override_the_variables_during_the_block() -> None:
    before = dict(os.environ)
    with export_target(endpoints(URL), is_explicit=True):
        assert target_from_environment("") == ([URL], "")
    assert os.environ == before
    with export_target(endpoints(OTHER_URL), is_explicit=False):
        assert os.environ == before


@pytest.mark.usefixtures("_stale_variables")
def test_cluster_file_overrides_the_variables(file: cluster.ClusterFile) -> None:
    target = Target(tuple(file.urls.values()), 1, False, file.cluster, file.urls, file)
    with export_target(target, is_explicit=True):
        assert target_from_environment("") == (file, file.cluster)


def test_endpoints_keep_the_certificate_of_the_configured_file(
    file: cluster.ClusterFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PAXOS_CONFIG", str(file.path))
    with export_target(endpoints(file.urls[1]), is_explicit=True):
        assert target_from_environment("")[0] == file
    with export_target(endpoints(URL), is_explicit=True):
        assert target_from_environment("")[0] == [URL]
        assert Path(read_options({}).certificate) == file.path.parent / file.tls.certificate
