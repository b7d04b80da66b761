"""``free_base_port`` does not give one port to two servers that have yet to bind it."""

import os
import socket
import subprocess
import sys

import pytest

from paxos.testing import processes
from paxos.testing.processes import ReplicaProcessFailed, free_base_port


@pytest.mark.slow
def test_successive_calls_return_different_ports(monkeypatch):
    monkeypatch.setattr(processes, "_is_port_free", lambda port: True)
    monkeypatch.delenv("PYTEST_XDIST_WORKER", raising=False)
    bases = [free_base_port(3) for _ in range(3000)]
    for first in range(len(bases) - 30):
        assert len({base + n for base in bases[first : first + 30] for n in range(3)}) == 90


@pytest.mark.slow
def test_subprocesses_of_different_xdist_workers_get_different_ports():
    # A probe would briefly occupy the ports of the real workers.
    program = (
        "from paxos.testing import processes\n"
        "processes._is_port_free = lambda port: True\n"
        "print(*(processes.free_base_port(3) for _ in range(3000)))"
    )

    def ports_of(worker):
        variables = {"PYTEST_XDIST_WORKER": worker, "PYTEST_XDIST_WORKER_COUNT": "2"}
        output = subprocess.check_output(
            [sys.executable, "-c", program], env=os.environ | variables
        )
        return {int(base) + n for base in output.split() for n in range(3)}

    assert max(ports_of("gw0")) < min(ports_of("gw1"))


@pytest.mark.parametrize(
    ("worker", "workers", "count"),
    [("gw2", "2", 3), ("gw127", "128", 200), ("gw9", "10", 1000), ("custom", "2", 3), ("", "", 3)],
)
def test_any_xdist_worker_gets_ports_in_the_test_range(worker, workers, count, monkeypatch):
    monkeypatch.setattr(processes, "_is_port_free", lambda port: True)
    monkeypatch.setenv("PYTEST_XDIST_WORKER", worker)
    monkeypatch.setenv("PYTEST_XDIST_WORKER_COUNT", workers)
    assert 20_000 <= free_base_port(count) <= 30_000 - count


def test_port_with_a_listener_is_never_returned(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        monkeypatch.setattr(processes, "TEST_PORT_RANGE", range(port, port + 2))
        with pytest.raises(ReplicaProcessFailed, match="found no 1 free ports"):
            free_base_port(1)
