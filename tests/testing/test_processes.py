"""``replica_processes`` controls child processes and always cleans them up."""

from __future__ import annotations

import shutil
import signal
from pathlib import Path

import pytest
import trio

from paxos.testing.processes import ReplicaProcessFailed, replica_processes, serve_command
from tests.cli.replicas import Replicas, find_processes


@pytest.fixture
def cluster(tmp_path: Path) -> Replicas:
    return Replicas(tmp_path / "c", "tcp", 3, "segments")


def _state(pid: int) -> str:
    """Return a process's kernel state; "T" means stopped."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]


@pytest.mark.unforked
@pytest.mark.slow
def test_replica_processes_are_stopped_on_context_exit(cluster: Replicas) -> None:
    async def act() -> None:
        async with replica_processes(
            serve_command(cluster.config), cluster.config.parent
        ) as processes:
            await processes.start_all((1, 2))
            assert list(processes.running) == [1, 2]
            assert set(find_processes(str(cluster.config))) == {
                processes.pid(1),
                processes.pid(2),
            }
            assert await processes.pause(1)
            assert _state(processes.pid(1)) == "T"
            processes.resume(1)
            assert _state(processes.pid(1)) != "T"
            assert processes.exit_status(1) is None
            assert await processes.send_request(1, {}) is None
            assert await processes.kill(1) == (-signal.SIGKILL,)
            assert await processes.pause(2)
            assert await processes.stop(2) == 0
            assert list(processes.running) == []
            await processes.start(1)
            with pytest.raises(ReplicaProcessFailed, match="is already running"):
                await processes.start(1)
            raise KeyError("in the middle")

    with pytest.raises(KeyError):
        trio.run(act)
    assert find_processes(str(cluster.config)) == []


@pytest.mark.unforked
@pytest.mark.slow
def test_startup_failure_includes_the_process_output(cluster: Replicas) -> None:
    shutil.rmtree(cluster.data(2))

    async def act() -> None:
        async with replica_processes(
            serve_command(cluster.config), cluster.config.parent
        ) as processes:
            await processes.start_all((1, 2))

    with pytest.raises(ReplicaProcessFailed) as failure:
        trio.run(act)
    assert "node 2 exited with status 2 before it was ready" in str(failure.value)
    assert str(cluster.data(2)) in str(failure.value)
    assert find_processes(str(cluster.config)) == []
