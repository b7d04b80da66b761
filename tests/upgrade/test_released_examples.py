"""The examples of the previous release run on this tree, after ``upgrade_steps.py``."""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import subprocess
import sys

import pytest

import paxos
from paxos import cluster
from paxos.testing.processes import free_base_port
from tests.cli.launcher import directory_with_paxos
from tests.client import web_applications as web
from tests.docs.examples import TIMEOUT_S, is_program, run_python, run_test_file
from tests.golden.release import LATEST

pytestmark = pytest.mark.slow

USED_BY = {
    "conduit/conduit.py": ("examples/conduit/api.py", "import conduit"),
    "extending/register.py": ("examples/extending/test_register.py", "from register import"),
    "sales.py": ("examples/edge_site.py", "from sales import"),
    "shop/app.py": ("docs/start/tutorial/http.md", "uvicorn app:app"),
    "shop/helpers.sh": ("docs/start/tutorial/http.md", ". ./helpers.sh"),
    "shop/load.py": ("docs/start/tutorial/replicate.md", "python load.py"),
    "shop/shop.py": ("examples/shop/test_shop.py", "from shop import"),
    "till.py": ("docs/edge/send.md", "python examples/till.py"),
}
"""Files that run as a part of another example, or of a page in ``test_released_manual.py``."""

SERVERS = {
    *("conduit/api.py", "conduit/export.py", "counter_service.py", "service.sh"),
    *("web_fastapi.py", "web_flask.py", "web_replica.py"),
}
"""Programs that need arguments or never end, each with its own test below."""

NOT_RUN = {
    "deploy/rollout.sh": "It needs Compose, Kubernetes or systemd.",
    "shop/deploy/rollout.sh": "It is a link to the same script.",
}

TEST_FILES = LATEST.files(r"examples/(.*/)?test_\w+\.py")
PROGRAMS = [
    path
    for path in LATEST.files(r"examples/.*\.(py|sh)")
    if path not in TEST_FILES
    if path.removeprefix("examples/") not in {*USED_BY, *SERVERS, *NOT_RUN}
]


@pytest.fixture
def examples(released_tree, tmp_path, monkeypatch):
    """Copy the release's examples into the test's directory, and make the web checks use them."""
    copy = shutil.copytree(released_tree / "examples", tmp_path / "examples")
    monkeypatch.setattr(web, "EXAMPLES", copy)
    return copy


@pytest.mark.gate
def test_every_released_example_is_run_or_has_a_reason():
    for name in (*USED_BY, *SERVERS, *NOT_RUN):
        assert (LATEST.source / "examples" / name).is_file()
    for user, usage in USED_BY.values():
        assert usage in (LATEST.source / user).read_text("utf-8")
    assert [p for p in PROGRAMS if not is_program((LATEST.source / p).read_text("utf-8"))] == []


@pytest.fixture
def one_dask_cluster_at_a_time(example):
    """Dask binds port 8787 even without a dashboard, so pytest's workers must take turns."""
    with open(__file__, "rb") as lock:
        if "dask" in example:
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@pytest.mark.usefixtures("examples", "one_dask_cluster_at_a_time")
@pytest.mark.parametrize("example", PROGRAMS)
def test_released_example_runs(example, tmp_path):
    run_python(tmp_path, "-W", "error", example)


@pytest.mark.usefixtures("examples")
@pytest.mark.parametrize("example", TEST_FILES)
def test_released_test_file_passes_unchanged(example, tmp_path):
    run_test_file(tmp_path / example, tmp_path)


@pytest.mark.usefixtures("examples")
def test_released_shell_script_runs_unchanged(tmp_path):
    subprocess.run(
        ["bash", "examples/service.sh", "tcp", str(free_base_port(3))],
        cwd=tmp_path,
        env=os.environ | {"PATH": f"{directory_with_paxos(tmp_path)}:{os.environ['PATH']}"},
        stdin=subprocess.DEVNULL,
        timeout=TIMEOUT_S,
        check=True,
    )


@pytest.mark.usefixtures("examples")
def test_released_service_example_counts_on_after_a_crash(tmp_path):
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


CONDUIT_SESSION = """
import subprocess, sys
from fastapi.testclient import TestClient
from api import app

with TestClient(app) as web:
    user = {"username": "ann", "email": "ann@example.org", "password": "ann secret"}
    token = web.post("/users", json={"user": user}).json()["user"]["token"]
    article = {"title": "A", "description": "about", "body": "text", "tagList": []}
    web.post("/articles", json={"article": article}, headers={"Authorization": f"Token {token}"})
    subprocess.run([sys.executable, "-W", "error", "export.py"], check=True)
"""


def test_released_conduit_example_exports_a_published_article(examples):
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    variables = {"CONDUIT_SECRET": "test", "PAXOS_DATA": "data", "PAXOS_URL": url}
    output = subprocess.check_output(
        [sys.executable, "-c", CONDUIT_SESSION],
        cwd=examples / "conduit",
        env=os.environ | variables | {"PAXOS_PEERS": url},
        timeout=TIMEOUT_S,
    )
    article = json.loads(output)
    assert (article["title"], article["author"]["username"]) == ("A", "ann")


@pytest.mark.usefixtures("examples")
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


@pytest.mark.usefixtures("examples")
def test_released_web_example_with_an_embedded_replica_runs_unchanged(tmp_path, monkeypatch):
    web.check_embedded_replicas(tmp_path, monkeypatch)
