import pytest

from paxos.testing.processes import free_base_port
from tests.development.projects import Project


@pytest.fixture
def project(tmp_path, monkeypatch):
    # Tests count log lines, and a garbage collection of this large process is a slow command.
    monkeypatch.setattr("paxos.runtime.user_code.stalls.STALL_MIN_S", float("inf"))
    return Project(tmp_path, f"tcp://127.0.0.1:{free_base_port(1)}", monkeypatch)
