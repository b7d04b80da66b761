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
import trio

import paxos
from paxos import cluster
from paxos.testing.processes import free_base_port
from tests.cli.launcher import directory_with_paxos
from tests.client import web_applications as web
from tests.edge.shop import Cloud, queue_status
from tests.golden import release

pytestmark = pytest.mark.slow

PACKAGES = ("paxos", "transports", "statemachines", "jepsen_like")


def read_examples(recorded):
    """Return the source of each Python program and shell script of a release, by path."""
    with tarfile.open(recorded.examples) as archive:
        names = [name for name in archive.getnames() if name.endswith((".py", ".sh"))]
        return {name: archive.extractfile(name).read().decode() for name in names}


def is_library_import(node):
    return isinstance(node, ast.ImportFrom) and node.module.partition(".")[0] in PACKAGES


def behavior(name, source):
    """Return a program without its comments, its docstrings and its imports from this library."""
    if name.endswith(".sh"):
        return re.sub(r"(?m)^\s*#.*\n", "", source)
    tree = ast.parse(source)
    tree.body = [node for node in tree.body if not is_library_import(node)]
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            node.value.value = ""
    return ast.dump(tree)


def distinct_examples(pattern):
    """Return a case for each distinct program that matches, from the first release that has it."""
    cases = {}
    for recorded in [release.LATEST]:
        for name, source in read_examples(recorded).items():
            if re.fullmatch(pattern, name):
                case = pytest.param(recorded, name, id=f"{recorded.version}-{name}")
                cases.setdefault(behavior(name, source), case)
    return pytest.mark.parametrize(("recorded", "example"), list(cases.values()))


def test_imports_of_released_examples_resolve_to_the_same_objects_in_equal_programs():
    """This stands in for running a program again when only its import paths have changed."""
    first_imports = {}
    for recorded in [release.LATEST]:
        for name, source in read_examples(recorded).items():
            if name.endswith(".py"):
                statements = list(filter(is_library_import, ast.parse(source).body))
                imported = {}
                exec(compile(ast.Module(statements, []), name, "exec"), {}, imported)
                first = first_imports.setdefault(behavior(name, source), imported)
                assert imported == first, f"{name} of {recorded.version}"


@pytest.fixture
def one_dask_cluster_at_a_time(example):
    """Dask binds port 8787 even without a dashboard, so pytest's workers must take turns."""
    with open(__file__, "rb") as lock:
        if "dask" in example:
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@pytest.mark.usefixtures("one_dask_cluster_at_a_time")
@distinct_examples(r"examples/(?!web_|counter_service|till)\w+\.(py|sh)")  # those are tested below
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


@distinct_examples(r"examples/counter_service\.py")
def test_released_service_example_counts_on_after_a_crash(recorded, example, tmp_path):
    release.extract(recorded.examples, tmp_path)
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    environment = os.environ | {"PAXOS_DATA": "data", "PAXOS_URL": url, "PAXOS_PEERS": url}
    command = [sys.executable, "-W", "error", example]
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


@distinct_examples(r"examples/till\.py")
def test_released_till_example_stores_sales_at_an_offline_edge(recorded, example, tmp_path):
    release.extract(recorded.examples, tmp_path)
    cloud = Cloud(tmp_path)

    async def sell():
        await cloud.create_edge()
        async with cloud.edge() as edge:
            command = [sys.executable, "-W", "error", example, edge.url, "lamp", "piano"]
            done = await trio.run_process(command, cwd=tmp_path, capture_stdout=True)
            assert done.stdout == b"sale 1 is stored\nsale 2 is stored\n"
            assert (await queue_status(edge)).pending == 2

    trio.run(sell)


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
