"""The examples of each release run on this tree as they were written."""

from __future__ import annotations

import ast
import fcntl
import os
import re
import subprocess
import sys
import tarfile

import pytest

import paxos
from paxos import cluster
from paxos.testing.processes import free_base_port
from tests.cli.launcher import directory_with_paxos
from tests.client import web_applications as web
from tests.golden import release

pytestmark = [pytest.mark.processes, pytest.mark.slow]


def without_texts(name, source):
    """Return a Python program without comments and with all its strings emptied."""
    if not name.endswith(".py"):
        return source
    tree = ast.parse(source)
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            node.value = ""
    return ast.dump(tree)


def programs():
    """Yield the examples that run to an end. Services have their own tests below.

    From 0.4.0 on, one that differs from an earlier release's only in its texts runs nightly.
    """
    seen = set()
    for recorded in release.RELEASES:
        with tarfile.open(recorded.examples) as archive:
            for name in archive.getnames():
                if re.fullmatch(r"examples/(?!web_|counter_service)\w+\.(py|sh)", name):
                    code = without_texts(name, archive.extractfile(name).read().decode())
                    is_repeated = code in seen and recorded not in (release.V0_2, release.V0_3)
                    marks = [pytest.mark.nightly] if is_repeated else []
                    seen.add(code)
                    yield pytest.param(recorded, name, id=f"{recorded.version}-{name}", marks=marks)


@pytest.fixture
def one_dask_cluster_at_a_time(example):
    """Dask binds port 8787 even without a dashboard, so pytest's workers must take turns."""
    with open(__file__, "rb") as lock:
        if "dask" in example:
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@pytest.mark.usefixtures("one_dask_cluster_at_a_time")
@pytest.mark.parametrize(("recorded", "example"), list(programs()))
def test_released_example_runs_unchanged(recorded, example, tmp_path):
    release.extract(recorded.examples, tmp_path)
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


def test_released_service_example_counts_on_after_a_crash(tmp_path):
    release.extract(release.V0_7.examples, tmp_path)
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    environment = os.environ | {"PAXOS_DATA": "data", "PAXOS_URL": url, "PAXOS_PEERS": url}
    command = [sys.executable, "-W", "error", "examples/counter_service.py"]
    totals = []
    for _ in range(2):
        with subprocess.Popen(
            command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, text=True
        ) as service:
            try:
                totals.append(int(service.stdout.readline().removeprefix("total: ")))
            finally:
                service.kill()
    assert 1 == totals[0] < totals[1]


@pytest.fixture
def released_web_examples(tmp_path, monkeypatch):
    """Point the tests of the web applications at the examples of 0.3.0."""
    release.extract(release.V0_3.examples, tmp_path)
    monkeypatch.setattr(web, "EXAMPLES", tmp_path / "examples")


@pytest.mark.usefixtures("released_web_examples")
@pytest.mark.parametrize("framework", ["fastapi", "flask"])
def test_released_web_example_runs_unchanged(framework, tmp_path, monkeypatch):
    machines = {"config": "statemachines.edge_config:EdgeConfig"}
    made = cluster.bootstrap_cluster(
        tmp_path / "cluster", replicas=1, machines=machines, base_port=free_base_port(1)
    )
    with paxos.blocking.open_node(made, 1):
        web.check_settings_api(
            framework, getattr(web, f"{framework}_served"), made.path, monkeypatch
        )


@pytest.mark.usefixtures("released_web_examples")
def test_released_web_example_with_an_embedded_replica_runs_unchanged(tmp_path, monkeypatch):
    web.check_embedded_replicas(tmp_path, monkeypatch, has_health=False)
