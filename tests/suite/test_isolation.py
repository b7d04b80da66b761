"""Forked nodes behave like ordinary children, and workers have their own network."""

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests import forks, namespace

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="both need Linux")

PROBE = """
import os, sys
print(hash("seed"), os.getpgrp() == os.getpid(), os.environ.get("COLOR"), sys.argv[1:], input())
print("paxos.runtime.node" in sys.modules, file=sys.stderr)
sys.exit(7)
"""


@pytest.fixture
def start_probe(tmp_path, monkeypatch):
    monkeypatch.setattr(forks, "FORKED_COMMANDS", [("probe",)])
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    (tmp_path / "probe.py").write_text(PROBE)
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    command = [sys.executable, "-m", "probe", "word"]
    return lambda **options: subprocess.Popen(command, cwd=tmp_path, text=True, **pipes, **options)


@pytest.mark.slow
@pytest.mark.parametrize(
    "is_forked", [True, pytest.param(False, marks=pytest.mark.unforked)], ids=["fork", "exec"]
)
def test_child_has_its_arguments_streams_environment_and_status(start_probe, is_forked):
    child = start_probe(env=os.environ | {"COLOR": "red"}, process_group=0)
    output, errors = child.communicate("typed\n")
    assert output.partition(" ")[2] == "True red ['word'] typed\n"
    assert (errors, child.returncode) == (f"{is_forked}\n", 7)


@pytest.mark.slow
def test_killed_fork_reports_the_signal(start_probe):
    with start_probe() as child:
        child.kill()
        assert child.wait() == -signal.SIGKILL


@pytest.mark.slow
def test_three_forks_in_a_row_have_different_hash_seeds(start_probe):
    assert len({start_probe().communicate("\n")[0] for _ in range(3)}) == 3


def test_isolated_python_can_use_a_port_that_is_taken_outside():
    if reason := namespace.why_unavailable():
        pytest.skip(f"no network namespaces: {reason}")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = taken.getsockname()
        program = (
            "import socket\n"
            f"server = socket.create_server({address})\n"
            f"socket.create_connection({address})"
        )
        subprocess.run([*namespace.ISOLATED_PYTHON, "-c", program], check=True)


def test_xdist_worker_has_another_network_than_its_controller(pytestconfig):
    if not hasattr(pytestconfig, "workerinput") or namespace.why_unavailable():
        pytest.skip("this is no worker, or the system has no network namespaces")
    # The namespace link of the controller is unreadable from a user namespace; its inodes are not.
    ours, theirs = (Path(f"/proc/{pid}/net/dev").stat() for pid in (os.getpid(), os.getppid()))
    assert ours.st_ino != theirs.st_ino
