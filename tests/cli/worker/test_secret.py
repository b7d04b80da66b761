"""A worker that has the secret hides it from programs, and passes it to Python tasks."""

from importlib import import_module

import pytest

import paxos
from tests.formation.deployment import Deployment

SECRET = "7d1e5b90c4a8f236" * 2

TASKS = """
import paxos
from paxos.tasks import task

@task
def store() -> None:
    with paxos.blocking.open_client() as client:
        client.config.put("from-task", 1)
"""


@pytest.mark.slow
@pytest.mark.parametrize("variable", ["PAXOS_SECRET", "PAXOS_SECRET_FILE"])
def test_program_never_sees_the_secret_but_a_python_task_can_connect(
    tmp_path, request, monkeypatch, variable
):
    hosts = Deployment(tmp_path)
    request.addfinalizer(lambda: hosts.kill(list(hosts.processes)))
    (file := tmp_path / "secret").write_text(SECRET)
    (tmp_path / "secret_jobs.py").write_text(TASKS)
    hosts.peers = "a"
    hosts.variables = {variable: str(file) if "FILE" in variable else SECRET}
    hosts.variables["PYTHONPATH"] = str(tmp_path)
    hosts.start("a")
    hosts.launch("shell", ["worker", "--name", "shell", "--exec", "env"], hosts.environment("a"))
    output = hosts.run("a", "task", "submit", "t", "x", "--kind", "k", "--wait", "--timeout", "60")
    assert "PAXOS_TASK_ID=t" in output
    assert "\nPAXOS_SECRET" not in output
    hosts.kill(["shell"])

    hosts.launch("python", ["worker", "--name", "python", "secret_jobs"], hosts.environment("a"))
    monkeypatch.syspath_prepend(tmp_path)
    with paxos.blocking.open_client(hosts.urls["a"], secret=SECRET) as client:
        client.tasks.submit(import_module("secret_jobs").store).result(timeout=60)
        assert client.config.get("from-task").value == 1
    assert SECRET not in hosts.logs() + hosts.run("a", "status", "--json")
